package integration

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

var programs = flag.Bool("programs", false, "run TestClientPrograms, which downloads and builds oapi-codegen")

// Two programs run the cycle of a CI job through the balancer: the example of package volumeio, and one with a client that
// oapi-codegen has generated from the served description.
func TestClientPrograms(t *testing.T) {
	if !*programs {
		t.Skip("needs -programs")
	}
	r := startRoles(t)
	ctx := testContext(t, 15*time.Minute)
	balancer := r.startBalancer()
	api := client.New(balancer)
	r.awaitLabels(ctx, api)
	if err := api.CreateFile(ctx, client.CreateFileRequest{User: "ci", File: "/golden", Size: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ci", File: "/golden", Name: "v1"}); err != nil {
		t.Fatal(err)
	}

	r.runGeneratedClient(ctx, balancer)
	secret, hash := client.NewToken()
	if err := api.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: "ci", Data: true}); err != nil {
		t.Fatal(err)
	}
	api.Token = secret
	r.runJobExample(ctx, balancer, secret)

	for _, path := range []string{"/job-16", "/job-17"} {
		if _, err := api.ListFile(ctx, client.ListFileRequest{User: "ci", File: path}); !client.Refused(err, client.NotExist) {
			t.Errorf("%s is left: %v", path, err)
		}
	}
}

func (r *roles) runGeneratedClient(ctx context.Context, balancer string) {
	dir := r.t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/generated")); err != nil {
		r.t.Fatal(err)
	}

	for _, args := range [][]string{
		{"tool", "oapi-codegen", "-generate", "types,client", "-package", "main", "-o", "client.go", "http://" + balancer + "/api/openapi.json"},
		{"vet", "."},
		{"run", ".", "http://" + balancer, r.uri("")},
	} {
		if _, err := run(ctx, dir, "go", args...); err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r *roles) runJobExample(ctx context.Context, balancer, token string) {
	example, err := os.ReadFile("../api/volumeio/example_test.go")
	if err != nil {
		r.t.Fatal(err)
	}
	program := strings.NewReplacer(
		"package volumeio_test", "package main", "Example", "main",
		"https://disks.example.com", balancer,
	).Replace(string(example))

	source := filepath.Join(r.t.TempDir(), "main.go")
	if err := os.WriteFile(source, []byte(program), 0o600); err != nil {
		r.t.Fatal(err)
	}
	if _, err := run(ctx, ".", "env", "CI_TOKEN="+token, "go", "run", source); err != nil {
		r.t.Fatal(err)
	}
}
