package placetest

import (
	"bufio"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// S3 returns a handler that serves m as the bucket "bucket", with the subset of S3 that the backend uses. It
// accepts the access key "key" and rejects "expired" as expired. It checks no signatures; make test-s3 does.
func (m *Memory) S3() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bucket, name, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		var err error
		switch {
		case strings.Contains(r.Header.Get("Authorization"), "Credential=expired/"):
			refuse(w, r, http.StatusBadRequest, "ExpiredToken")
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=key/"):
			refuse(w, r, http.StatusForbidden, "InvalidAccessKeyId")
		case bucket != "bucket":
			refuse(w, r, http.StatusNotFound, "NoSuchBucket")
		case r.URL.Query().Has("location"):
			io.WriteString(w, `<LocationConstraint xmlns="http://s3.amazonaws.com/doc/2006-03-01/"/>`)
		case name == "":
			err = m.list(w, r)
		case r.Method == http.MethodPut:
			var data []byte
			if data, err = body(r); err == nil {
				err = m.Put(r.Context(), name, data)
			}
		case r.Method == http.MethodDelete:
			if err = m.Delete(r.Context(), name); err == nil {
				w.WriteHeader(http.StatusNoContent)
			}
		default:
			var found place.Object
			if found, err = m.Stat(r.Context(), name); err != nil {
				break
			}
			var data []byte
			if data, err = m.Get(r.Context(), name); err == nil {
				w.Header().Set("ETag", `"e"`)
				w.Header().Set("Last-Modified", found.Time.UTC().Format(http.TimeFormat))
				w.Header().Set("Content-Length", fmt.Sprint(len(data)))
				if r.Method == http.MethodGet {
					w.Write(data)
				}
			}
		}
		switch {
		case errors.Is(err, place.ErrNotExist):
			refuse(w, r, http.StatusNotFound, "NoSuchKey")
		case errors.Is(err, place.ErrFull):
			refuse(w, r, http.StatusInsufficientStorage, "StorageFull")
		case err != nil:
			refuse(w, r, http.StatusInternalServerError, "InternalError")
		}
	})
}

func refuse(w http.ResponseWriter, r *http.Request, status int, code string) {
	w.WriteHeader(status)
	if r.Method != http.MethodHead {
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>refused</Message></Error>", code)
	}
}

// body returns the payload of a PUT, decoding the chunked encoding of streaming signatures.
func body(r *http.Request) (data []byte, err error) {
	if !strings.HasPrefix(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING-") {
		return io.ReadAll(r.Body)
	}
	for in := bufio.NewReader(r.Body); ; {
		line, err := in.ReadString('\n')
		if err != nil {
			return nil, err
		}
		var n int
		if _, err := fmt.Sscanf(line, "%x;", &n); err != nil || n == 0 {
			return data, err
		}
		chunk := make([]byte, n+2) // includes the trailing CRLF
		if _, err := io.ReadFull(in, chunk); err != nil {
			return nil, err
		}
		data = append(data, chunk[:n]...)
	}
}

// page is the number of keys per page of a listing. It is small so that tests exercise pagination.
const page = 2

func (m *Memory) list(w http.ResponseWriter, r *http.Request) error {
	type content struct {
		Key          string
		Size         int64
		LastModified string
	}
	answer := struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		IsTruncated           bool
		NextContinuationToken string
		Contents              []content
	}{}
	query := r.URL.Query()
	found, err := m.List(r.Context(), strings.TrimSuffix(query.Get("prefix"), "/"))
	if err != nil {
		return err
	}
	slices.SortFunc(found, func(a, b place.Object) int { return strings.Compare(a.Name, b.Name) })
	for _, o := range found {
		switch {
		case o.Name <= query.Get("continuation-token"):
		case len(answer.Contents) == page:
			answer.IsTruncated = true
		default:
			answer.Contents = append(answer.Contents, content{o.Name, o.Size, o.Time.UTC().Format(time.RFC3339Nano)})
			answer.NextContinuationToken = o.Name
		}
	}
	return xml.NewEncoder(w).Encode(answer)
}
