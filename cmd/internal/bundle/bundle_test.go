package bundle

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestLogLine(t *testing.T) {
	var secrets Secrets
	secrets.Add("https://hooks.example/services/known-path?auth=known-query")
	secrets.AddVariables([]string{`AWS_SECRET_ACCESS_KEY="known/key"`, "AWS_REGION=eu-west-1"})
	s := secrets.scrubber()
	const uuid = "6f1ed002-ab5f-4b41-87ab-0a9f6e6b7f3d"
	for line, want := range map[string]string{
		`m1 x[1]: time=now level=INFO msg="a b" volume=/db took=1.5ms n=3 new=text`: `m1 x[1]: time=now level=INFO msg="a b" volume=/db took=1.5ms n=3 new=X`,
		`time=now query="Label=a+b&Action=LabelFile&File=%2Fv"`:                     `time=now query=Action=LabelFile`,
		`time=now err="Post \"https://a.example/b\": refused" code=1`:               `time=now err="Post X: refused" code=1`,
		`time=now err="cut off at a`:                                                `time=now X`,

		"sent to HTTPS://secret.example/a today":                    "sent to HTTPS://X today",
		"s3://id:pass/word@bucket/folder?signed=1 failed":           "s3://X@bucket/folder?X failed",
		"known-path, known-query and known/key in eu-west-1":        "X, X and X in eu-west-1",
		"localsnap1.eyJTZWNyZXQi AGE-SECRET-KEY-1QQ":                "X X",
		"token " + strings.Repeat("0a", 32):                         "token X",
		"Authorization: Basic YTpi, AWS_SESSION_TOKEN=abc":          "Authorization: Basic X AWS_SESSION_TOKEN=X",
		"-----BEGIN PRIVATE KEY----- abc -----END PRIVATE KEY-----": "X",
		"cannot open vm:" + uuid + " of cluster " + uuid:            "cannot open vm:X of cluster " + uuid,
		"held by disk " + uuid + " of ann on m1 for my text, since": "held by disk X of ann on m1 for X",
		"\x1b[2J": `\x1b[2J`,
	} {
		if got := strings.ReplaceAll(s.logLine(line), removed, "X"); got != want {
			t.Errorf("%s\n got %s\nwant %s", line, got, want)
		}
	}
}

func TestOnlyListedFieldsAndFlagsPass(t *testing.T) {
	render, err := fields(client.AttachmentsReply{Reservations: []client.Reservation{{File: "/db", UUID: "hidden", Key: "hidden", Purpose: "hidden", Time: 1<<63 + 1}}})
	if err != nil {
		t.Fatal(err)
	}
	if text := render(new(Secrets).scrubber()); strings.Contains(text, "hidden") || !strings.Contains(text, `"/db"`) || !strings.Contains(text, "9223372036854775809") {
		t.Errorf("the reply became %s", text)
	}
	got := filterFlags("--id=m1 --zone rack1 --insecure --new=hidden --new hidden --id=m1 hidden")
	if want := "--id=m1 --zone rack1 --insecure --new=X --new X --id=m1 X"; strings.ReplaceAll(got, removed, "X") != want {
		t.Errorf("the flags became %s, want %s", got, want)
	}
}

func fixed(name, text string, err error) Part {
	return Part{name, "about", time.Second, func(context.Context) (content, error) { return plain(text), err }}
}

// Parts that fail, hang or are too large are noted, and the others are written.
func TestFailingParts(t *testing.T) {
	tier.Full(t)
	path := filepath.Join(t.TempDir(), "b.tar.gz")
	synctest.Test(t, func(t *testing.T) {
		stuck := make(chan struct{})
		defer close(stuck)
		incomplete, err := Write(t.Context(), path, new(Secrets), []Part{
			{"stuck", "about", time.Second, func(context.Context) (content, error) { <-stuck; return nil, nil }},
			fixed("failed", "its first half", errors.New("no reply from https://a.example/b")),
			{"large", "about", time.Second, func(context.Context) (content, error) {
				return func(*scrubber) string { return strings.Repeat("x", 2*maxPart) }, nil
			}},
			fixed("good", "good text", nil),
		})
		if err != nil || !slices.Equal(incomplete, []string{"stuck", "failed", "large"}) {
			t.Errorf("incomplete: %v, error: %v", incomplete, err)
		}
	})
	text, err := exec.Command("tar", "-xzOf", path).Output()
	if err != nil || len(text) > maxPart+4096 {
		t.Fatalf("the archive holds %d bytes; error: %v", len(text), err)
	}
	for _, want := range []string{"no result within 1s", "no reply from https://" + removed, "its first half", "cut off at 4 MiB", "good text"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("the archive lacks %q", want)
		}
	}
}

// The file does not exist before it is complete, and replaces none that appears meanwhile.
func TestFileAppearsLast(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "b.tar.gz")
	write := func(ctx context.Context, meanwhile func()) error {
		_, err := Write(ctx, path, new(Secrets), []Part{{"part", "about", time.Minute, func(context.Context) (content, error) {
			if entries, _ := os.ReadDir(dir); len(entries) > 0 {
				t.Errorf("during the collection, the directory has %v", entries)
			}
			meanwhile()
			return plain("text"), nil
		}}})
		return err
	}
	ctx, cancel := context.WithCancel(t.Context())
	if err := write(ctx, cancel); !errors.Is(err, context.Canceled) {
		t.Errorf("after an interrupt: %v", err)
	}
	err := write(t.Context(), func() { os.WriteFile(path, []byte("mine"), 0o600) })
	text, _ := os.ReadFile(path)
	entries, _ := os.ReadDir(dir)
	if err == nil || string(text) != "mine" || len(entries) != 1 {
		t.Errorf("the file holds %q, the directory has %v, and the error is %v", text, entries, err)
	}
}
