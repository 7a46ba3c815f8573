package api

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

func TestOnlyAFailedHandshakeIsLogged(t *testing.T) {
	t.Parallel()
	for sent, wantWarning := range map[string]bool{"": false, "\x16\x03\x01": true} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			server := runOn(t, &Server{Metadata: &member{}, Identity: newAuthority(t).server(t), Log: slog.New(slog.NewTextHandler(&log, nil))}, memnet.Listen())
			conn, err := memnet.Dial(t.Context(), server.address)
			if err != nil {
				t.Fatal(err)
			}

			conn.Write([]byte(sent))
			synctest.Wait()
			conn.Close()
			synctest.Wait()
			if warned := strings.Contains(log.String(), "level=WARN"); warned != wantWarning {
				t.Errorf("after %q, the log has %q", sent, log.String())
			}
		})
	}
}
