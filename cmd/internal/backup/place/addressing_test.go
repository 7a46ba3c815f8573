package place

import (
	"testing"
	"time"
)

// A presigned URL shows the address of an object without a request.
func TestAddressingStyle(t *testing.T) {
	t.Parallel()
	for style, want := range map[string]string{"": "localhost/bucket/x", "path": "localhost/bucket/x", "virtual": "bucket.localhost/x", "host": "rejected"} {
		env := map[string]string{
			"AWS_ENDPOINT_URL": "http://localhost", "AWS_REGION": "r", "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_S3_ADDRESSING_STYLE": style,
		}
		got := "rejected"
		if b, err := Open("s3://bucket", func(name string) string { return env[name] }); err == nil {
			u, err := b.(*bucket).api.PresignedGetObject(t.Context(), "bucket", "x", time.Minute, nil)
			if err != nil {
				t.Fatal(err)
			}
			got = u.Host + u.Path
		}
		if got != want {
			t.Errorf("style %q: got %s, want %s", style, got, want)
		}
	}
}
