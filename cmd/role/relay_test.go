package role

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestRelayFailsAsAServerDoes(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]struct {
		status     int
		retryAfter string
	}{
		pathAPI:                {http.StatusInternalServerError, ""},
		pathREST + "ListNodes": {http.StatusServiceUnavailable, "1"},
	} {
		got := httptest.NewRecorder()
		replyStopped(got, httptest.NewRequest(http.MethodGet, path, nil), errors.New("no server"))
		if got.Code != want.status || got.Header().Get("Retry-After") != want.retryAfter {
			t.Errorf("%s: status %d with %v, want %+v", path, got.Code, got.Header(), want)
		}
	}
}
