# The provider, and IAM resources. `tests/s3/terraform.rs` applies this directory.

terraform {
  required_providers {
    aws = {
      source = "registry.terraform.io/hashicorp/aws"
    }
  }
}

variable "endpoint" {
  default = "http://localhost:9000"
}

provider "aws" {
  region            = "us-east-1"
  s3_use_path_style = true

  endpoints {
    iam       = var.endpoint
    s3        = var.endpoint
    s3control = var.endpoint
    sts       = var.endpoint
  }

  default_tags {
    tags = { team = "photos" }
  }
}

resource "aws_s3_bucket" "photos" {
  bucket        = "tofu-photos"
  force_destroy = true
}

resource "aws_iam_user" "app" {
  name          = "tofu-app"
  force_destroy = true
}

resource "aws_iam_access_key" "app" {
  user = aws_iam_user.app.name
}

resource "aws_iam_policy" "photos" {
  name = "tofu-photos"
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["s3:GetObject", "s3:ListBucket"]
      Resource = [aws_s3_bucket.photos.arn, "${aws_s3_bucket.photos.arn}/*"]
    }]
  })
}

resource "aws_iam_user_policy_attachment" "app" {
  user       = aws_iam_user.app.name
  policy_arn = aws_iam_policy.photos.arn
}

resource "aws_iam_role" "reader" {
  name = "tofu-reader"
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { AWS = aws_iam_user.app.arn }
    }]
  })
}

resource "aws_iam_role_policy_attachment" "reader" {
  role       = aws_iam_role.reader.name
  policy_arn = aws_iam_policy.photos.arn
}
