// Basic operations with the AWS SDK for Go and its default settings: `go run . http://127.0.0.1:PORT`.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/manager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
)

const bucket = "gophers"

// must exits on an error.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// check exits unless the condition holds.
func check(is bool, what string) {
	if !is {
		log.Fatalf("check failed: %s", what)
	}
}

// expectError exits unless the error has this code.
func expectError(err error, code string) {
	var api smithy.APIError
	if !errors.As(err, &api) || api.ErrorCode() != code {
		log.Fatalf("expected %s, got: %v", code, err)
	}
}

func main() {
	ctx := context.Background()
	client := s3.NewFromConfig(must(config.LoadDefaultConfig(ctx)), func(options *s3.Options) {
		options.BaseEndpoint = aws.String(os.Args[1])
		options.UsePathStyle = true
	})
	must(client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: aws.String(bucket)}))

	// Objects with unusual keys round-trip.
	for _, key := range []string{"plain", "with space", "a//b", "./y", "ü/漢", "plus+and=more&", "%41", strings.Repeat("k", 1024)} {
		text := []byte("content of " + key)
		must(client.PutObject(ctx, &s3.PutObjectInput{
			Bucket: aws.String(bucket), Key: aws.String(key), Body: bytes.NewReader(text),
			ContentType: aws.String("text/plain"), Metadata: map[string]string{"colour": "green"},
		}))
		read := must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String(key), ChecksumMode: types.ChecksumModeEnabled}))
		check(bytes.Equal(must(io.ReadAll(read.Body)), text), key)
		check(read.Metadata["colour"] == "green" && *read.ContentType == "text/plain", "metadata of "+key)
	}
	pages, count := s3.NewListObjectsV2Paginator(client, &s3.ListObjectsV2Input{Bucket: aws.String(bucket), MaxKeys: aws.Int32(3)}), 0
	for pages.HasMorePages() {
		count += len(must(pages.NextPage(ctx)).Contents)
	}
	check(count == 8, "every key is listed once")

	// Conditional reads and writes.
	_, err := client.PutObject(ctx, &s3.PutObjectInput{Bucket: aws.String(bucket), Key: aws.String("plain"), Body: strings.NewReader("x"), IfNoneMatch: aws.String("*")})
	expectError(err, "PreconditionFailed")
	head := must(client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: aws.String(bucket), Key: aws.String("plain")}))
	must(client.PutObject(ctx, &s3.PutObjectInput{Bucket: aws.String(bucket), Key: aws.String("plain"), Body: strings.NewReader("new"), IfMatch: head.ETag}))
	_, err = client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("never")})
	expectError(err, "NoSuchKey")
	_, err = client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: aws.String(bucket), Key: aws.String("never")})
	expectError(err, "NotFound")

	// A concurrent multipart upload of unknown length, and a ranged download.
	large := make([]byte, 37<<20+12345)
	rand.New(rand.NewSource(1)).Read(large)
	uploader := manager.NewUploader(client, func(uploader *manager.Uploader) { uploader.PartSize = 8 << 20 })
	must(uploader.Upload(ctx, &s3.PutObjectInput{Bucket: aws.String(bucket), Key: aws.String("large"), Body: io.MultiReader(bytes.NewReader(large))}))
	down := manager.NewWriteAtBuffer(nil)
	must(manager.NewDownloader(client).Download(ctx, down, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("large")}))
	check(sha256.Sum256(down.Bytes()) == sha256.Sum256(large), "the download matches the upload")
	ranged := must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("large"), Range: aws.String("bytes=8388600-8388619")}))
	check(bytes.Equal(must(io.ReadAll(ranged.Body)), large[8388600:8388620]), "a range across a part boundary")

	// Copies, versions, deletes.
	must(client.PutBucketVersioning(ctx, &s3.PutBucketVersioningInput{Bucket: aws.String(bucket), VersioningConfiguration: &types.VersioningConfiguration{Status: types.BucketVersioningStatusEnabled}}))
	copied := must(client.CopyObject(ctx, &s3.CopyObjectInput{Bucket: aws.String(bucket), Key: aws.String("copy"), CopySource: aws.String(bucket + "/with%20space")}))
	must(client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: aws.String(bucket), Key: aws.String("copy")}))
	_, err = client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("copy")})
	expectError(err, "NoSuchKey")
	old := must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("copy"), VersionId: copied.VersionId}))
	check(string(must(io.ReadAll(old.Body))) == "content of with space", "a version by its id")

	// A presigned URL.
	presigned := must(s3.NewPresignClient(client).PresignGetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(bucket), Key: aws.String("ü/漢")}, s3.WithPresignExpires(time.Minute)))
	response := must(http.Get(presigned.URL))
	check(response.StatusCode == 200 && string(must(io.ReadAll(response.Body))) == "content of ü/漢", "a presigned URL")

	// Delete everything, with one request per page.
	versions := s3.NewListObjectVersionsPaginator(client, &s3.ListObjectVersionsInput{Bucket: aws.String(bucket)})
	for versions.HasMorePages() {
		page, listed := must(versions.NextPage(ctx)), []types.ObjectIdentifier{}
		for _, version := range page.Versions {
			listed = append(listed, types.ObjectIdentifier{Key: version.Key, VersionId: version.VersionId})
		}
		for _, marker := range page.DeleteMarkers {
			listed = append(listed, types.ObjectIdentifier{Key: marker.Key, VersionId: marker.VersionId})
		}
		done := must(client.DeleteObjects(ctx, &s3.DeleteObjectsInput{Bucket: aws.String(bucket), Delete: &types.Delete{Objects: listed}}))
		check(len(done.Errors) == 0 && len(done.Deleted) == len(listed), "every object of a page is deleted")
	}
	must(client.DeleteBucket(ctx, &s3.DeleteBucketInput{Bucket: aws.String(bucket)}))
	fmt.Println("all checks passed")
}
