package place_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// tieredBucket has an object for each "NAME:CLASS", the oldest last. Those whose name begins with "cold" are archived.
func tieredBucket(objects ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Query().Has("prefix"):
			io.WriteString(w, "<ListBucketResult>")
			for i, o := range objects {
				name, class, _ := strings.Cut(o, ":")
				fmt.Fprintf(w, "<Contents><Key>pieces/%s</Key><StorageClass>%s</StorageClass><LastModified>%d-01-01T00:00:00Z</LastModified></Contents>", name, class, 2020-i)
			}
			io.WriteString(w, "</ListBucketResult>")
		case strings.HasPrefix(path.Base(r.URL.Path), "cold"):
			w.WriteHeader(http.StatusForbidden)
			io.WriteString(w, "<Error><Code>InvalidObjectState</Code><Message>refused</Message></Error>")
		default:
			w.Header().Set("ETag", `"e"`)
			w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		}
	}
}

func TestArchivedObjects(t *testing.T) {
	t.Parallel()
	for objects, archived := range map[string]bool{
		"a:STANDARD b:STANDARD_IA c:GLACIER_IR":          false,
		"a:GLACIER":                                      false, // at some providers
		"a:STANDARD cold:GLACIER":                        true,
		"a:INTELLIGENT_TIERING cold:INTELLIGENT_TIERING": true,
	} {
		b := place.Patient(openS3(t, serve(t, tieredBucket(strings.Fields(objects)...)), nil), time.Minute, slog.New(slog.DiscardHandler))
		if err := place.CheckReadable(t.Context(), b, "pieces"); errors.Is(err, place.ErrArchived) != archived || !archived && err != nil {
			t.Errorf("%s: got %v", objects, err)
		}
		if _, err := b.Get(t.Context(), "pieces/cold"); !errors.Is(err, place.ErrArchived) || strings.Contains(err.Error(), "credentials") {
			t.Errorf("reading an archived object returned %v", err)
		}
	}
}
