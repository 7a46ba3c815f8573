package integration

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// versionedS3 is a real S3 server with the users "admin" and "cluster". Both have the secret key "secret".
type versionedS3 struct {
	*testing.T
	address string
}

func (s versionedS3) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func startVersionedS3(t *testing.T) versionedS3 {
	port, err := launch.FreePorts()
	s := versionedS3{t, loopback(port)}
	s.must(err)

	cmd := exec.Command(*versitygw, "--port", s.address, "--iam-dir", t.TempDir(), "posix", "--versioning-dir", t.TempDir(), t.TempDir())
	cmd.Env = append(os.Environ(), "ROOT_ACCESS_KEY=admin", "ROOT_SECRET_KEY=secret")
	server, err := launch.Start(cmd, filepath.Join(t.TempDir(), "log"))
	s.must(err)
	t.Cleanup(func() { server.Kill() })
	polltest.Await(t, "the S3 server to listen", func() bool {
		conn, err := net.Dial("tcp", s.address)
		return err == nil && conn.Close() == nil
	})

	_, err = run(t.Context(), "", *versitygw, "admin", "--access", "admin", "--secret", "secret", "--endpoint-url", "http://"+s.address,
		"create-user", "--access", "cluster", "--secret", "secret", "--role", "user")
	s.must(err)
	return s
}

func (s versionedS3) client(user string) *minio.Client {
	c, err := minio.New(s.address, &minio.Options{Creds: credentials.NewStaticV4(user, "secret", ""), Region: "us-east-1"})
	s.must(err)
	return c
}

// login returns the commands that set a user's variables.
func (s versionedS3) login(user string) string {
	return fmt.Sprintf("unset ${!AWS_@}; export AWS_ENDPOINT_URL=http://%s AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=secret AWS_EC2_METADATA_DISABLED=true\n", s.address, user)
}

// createProtectedBucket creates a versioned bucket with the policy of the manual.
func (s versionedS3) createProtectedBucket() {
	page, err := os.ReadFile("../docs/protect/backup.md")
	s.must(err)
	policy := regexp.MustCompile("(?s)```json\n(.*?)```").FindSubmatch(page)[1]

	admin := s.client("admin")
	s.must(admin.MakeBucket(s.Context(), "bucket", minio.MakeBucketOptions{}))
	s.must(admin.EnableVersioning(s.Context(), "bucket"))
	s.must(admin.SetBucketPolicy(s.Context(), "bucket", strings.ReplaceAll(string(policy), "USER", "cluster")))
}

// ruinBucket overwrites or deletes each object with the cluster's credentials, which must not reach the versions.
func (s versionedS3) ruinBucket() {
	ctx, cluster := s.Context(), s.client("cluster")
	var current []string
	for o := range s.client("admin").ListObjectsIter(ctx, "bucket", minio.ListObjectsOptions{Recursive: true, WithVersions: true}) {
		s.must(o.Err)
		if cluster.RemoveObject(ctx, "bucket", o.Key, minio.RemoveObjectOptions{VersionID: o.VersionID}) == nil {
			s.Fatalf("the cluster can delete a version of %s", o.Key)
		}
		if o.IsLatest && !o.IsDeleteMarker {
			current = append(current, o.Key)
		}
	}
	if cluster.SuspendVersioning(ctx, "bucket") == nil {
		s.Fatal("the cluster can suspend the versioning")
	}

	for i, key := range current { // a third each: deleted, overwritten, and both
		if i%3 != 0 {
			_, err := cluster.PutObject(ctx, "bucket", key, strings.NewReader("x"), 1, minio.PutObjectOptions{})
			s.must(err)
		}
		if i%3 != 1 {
			s.must(cluster.RemoveObject(ctx, "bucket", key, minio.RemoveObjectOptions{}))
		}
	}
}

// TestVersionedBucket follows "Protect the bucket" of docs/protect/backup.md, and "Recover a versioned bucket" of undo.md.
func TestVersionedBucket(t *testing.T) {
	if *versitygw == "" {
		t.Skip("make test-s3 runs this")
	}
	needTools(t)
	ctx, dir, s := testContext(t, 4*time.Minute), t.TempDir(), startVersionedS3(t)
	s.createProtectedBucket()
	c := start(t, dir)
	m := &manual{t, &oneMachine{dir, c, strings.NewReplacer("/mnt/", dir+"/", "$DISK", c.URI("/db"), "python3", "/usr/bin/python3")}}
	m.on(ctx, yours, s.login("cluster")+`localsnap backup key backup.key; localsnap volume create /db 1G; truncate -s 1G image
		for mib in 12 4 1; do
			dd if=/dev/urandom of=image bs=1M count=$mib conv=notrunc; nbdcopy --flush image "$DISK"
			localsnap backup create --all s3://bucket/localsnap --init --key backup.key
		done
		localsnap backup prune s3://bucket/localsnap --keep 2 --key backup.key`)

	for _, e := range examples(t, "protect/backup.md", "Protect the bucket") {
		m.expect(ctx, yours, s.login("cluster"), e)
	}
	m.on(ctx, yours, s.login("admin")+"(! localsnap backup probe s3://bucket/localsnap --key backup.key) 2>&1 | grep 'can delete old versions'")

	before := time.Now().UTC().Truncate(time.Second).Add(time.Second) // S3 dates versions in seconds
	polltest.Await(t, "a later second", func() bool { return time.Since(before) > 1100*time.Millisecond })
	s.ruinBucket()
	m.await(ctx, yours, "localsnap volume delete /db --now")
	if m.run(ctx, yours, s.login("cluster")+"localsnap backup list s3://bucket/localsnap --key backup.key") == nil {
		t.Fatal("the repository has survived")
	}

	for _, e := range examples(t, "protect/undo.md", "Recover a versioned bucket") {
		e.Script = strings.ReplaceAll(e.Script, "2026-12-20T09:00:00Z", before.Format(time.RFC3339))
		m.expect(ctx, yours, s.login("admin"), e)
	}
	m.on(ctx, yours, `nbdcopy "$DISK" restored; cmp image restored`)

	admin := s.client("admin")
	s.must(admin.MakeBucket(ctx, "locked", minio.MakeBucketOptions{ObjectLocking: true}))
	s.must(admin.SetObjectLockConfig(ctx, "locked", new(minio.Governance), new(uint(1)), new(minio.Days)))
	m.on(ctx, yours, s.login("admin")+"localsnap backup create /db s3://locked --init --unencrypted 2>&1 | grep 'warning: .*Object Lock'")
}
