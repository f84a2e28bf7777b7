# Every setting of a bucket that Cairn supports, with the hardening that popular modules apply.

locals {
  bucket = aws_s3_bucket.photos.id
  arns   = [aws_s3_bucket.photos.arn, "${aws_s3_bucket.photos.arn}/*"]

  denied_if = {
    OldTls       = { NumericLessThan = { "s3:TlsVersion" = "1.2" } }
    OldSignature = { StringEquals = { "s3:signatureversion" = "AWS" } }
    OldUrl       = { NumericGreaterThan = { "s3:signatureAge" = "600000" } }
    Form         = { StringEquals = { "s3:authType" = "POST" } }
    LongLock     = { NumericGreaterThan = { "s3:object-lock-remaining-retention-days" = "365" } }
    Compliance   = { StringEquals = { "s3:object-lock-mode" = "COMPLIANCE" } }
    Vpc          = { StringEquals = { "aws:SourceVpce" = "vpce-1" }, Bool = { "aws:PrincipalIsAWSService" = "false" } }
    Organization = { StringEquals = { "aws:PrincipalOrgID" = "o-1" } }
  }
}

resource "aws_s3_bucket_policy" "photos" {
  bucket = local.bucket
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [for sid, condition in local.denied_if :
      { Sid = sid, Effect = "Deny", Principal = "*", Action = "s3:*", Resource = local.arns, Condition = condition }
    ]
  })
}

resource "aws_s3_bucket_versioning" "photos" {
  bucket = local.bucket
  versioning_configuration {
    status     = "Enabled"
    mfa_delete = "Disabled"
  }
}

resource "aws_s3_bucket_object_lock_configuration" "photos" {
  bucket = aws_s3_bucket_versioning.photos.bucket
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 1
    }
  }
}

resource "aws_s3_bucket_server_side_encryption_configuration" "photos" {
  bucket = local.bucket
  rule {
    blocked_encryption_types = ["SSE-C"]
    bucket_key_enabled       = true
    apply_server_side_encryption_by_default {
      sse_algorithm = "AES256"
    }
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "photos" {
  bucket = local.bucket
  rule {
    id     = "age"
    status = "Enabled"
    filter {
      prefix = "raw/"
    }
    transition {
      days          = 30
      storage_class = "STANDARD_IA"
    }
    expiration {
      days = 365
    }
    noncurrent_version_transition {
      noncurrent_days = 30
      storage_class   = "GLACIER_IR"
    }
    noncurrent_version_expiration {
      noncurrent_days = 90
    }
  }
  rule {
    id     = "uploads"
    status = "Enabled"
    filter {}
    abort_incomplete_multipart_upload {
      days_after_initiation = 7
    }
  }
}

resource "aws_s3_bucket_ownership_controls" "photos" {
  bucket = local.bucket
  rule {
    object_ownership = "BucketOwnerPreferred"
  }
}

resource "aws_s3_bucket_acl" "photos" {
  bucket = aws_s3_bucket_ownership_controls.photos.bucket
  acl    = "private"
}

resource "aws_s3_bucket_public_access_block" "photos" {
  bucket                  = local.bucket
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_bucket_cors_configuration" "photos" {
  bucket = local.bucket
  cors_rule {
    allowed_origins = ["https://example.org"]
    allowed_methods = ["GET", "PUT"]
    allowed_headers = ["*"]
    expose_headers  = ["ETag"]
    max_age_seconds = 3000
  }
}

resource "aws_s3_bucket_website_configuration" "photos" {
  bucket = local.bucket
  index_document {
    suffix = "index.html"
  }
  error_document {
    key = "error.html"
  }
  routing_rule {
    condition {
      key_prefix_equals = "old/"
    }
    redirect {
      replace_key_prefix_with = "new/"
    }
  }
}

resource "aws_s3_bucket_accelerate_configuration" "photos" {
  bucket = local.bucket
  status = "Suspended"
}

resource "aws_s3_bucket_request_payment_configuration" "photos" {
  bucket = local.bucket
  payer  = "BucketOwner"
}

resource "aws_s3_bucket_abac" "photos" {
  bucket = local.bucket
  abac_status {
    status = "Disabled"
  }
}

resource "aws_s3_bucket_notification" "photos" {
  bucket = local.bucket
  queue {
    queue_arn     = "arn:aws:sqs:us-east-1:000000000000:hooks"
    events        = ["s3:ObjectCreated:*"]
    filter_suffix = ".jpg"
  }
}

resource "aws_s3_bucket_replication_configuration" "photos" {
  bucket = aws_s3_bucket_versioning.photos.bucket
  role   = aws_iam_role.reader.arn
  rule {
    id     = "all"
    status = "Enabled"
    filter {}
    delete_marker_replication {
      status = "Enabled"
    }
    destination {
      bucket = "arn:aws:s3:::site-b"
    }
  }
}

resource "aws_s3_bucket" "logs" {
  bucket        = "tofu-logs"
  force_destroy = true
}

resource "aws_s3_bucket_policy" "logs" {
  bucket = aws_s3_bucket.logs.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "logging.s3.amazonaws.com" }
      Action    = "s3:PutObject"
      Resource  = "${aws_s3_bucket.logs.arn}/*"
      Condition = { Bool = { "aws:PrincipalIsAWSService" = "true" } }
    }]
  })
}

resource "aws_s3_bucket_logging" "photos" {
  bucket        = local.bucket
  target_bucket = aws_s3_bucket_policy.logs.bucket
  target_prefix = "photos/"
}

resource "aws_s3_bucket_server_side_encryption_configuration" "logs" {
  bucket = aws_s3_bucket.logs.id
  rule {
    blocked_encryption_types = ["SSE-C"]
  }
}

resource "aws_s3_object" "index" {
  bucket       = aws_s3_bucket_server_side_encryption_configuration.logs.bucket
  key          = "index.html"
  content      = "<p>Logs</p>"
  content_type = "text/html"
}
