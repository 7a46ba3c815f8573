package identity

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// expiryWarning is how long before a certificate's expiry the warnings start.
	expiryWarning = 30 * 24 * time.Hour
	// remindPeriod is how often a persistent problem is logged.
	remindPeriod = 24 * time.Hour
	// watchPeriod is how often the files are checked without a connection attempt.
	watchPeriod = time.Minute
)

// problem is a problem with the certificate files that needs an operator.
type problem struct {
	text   string
	level  slog.Level
	dated  bool // it concerns the validity period, not the content of the files
	logged time.Time
}

// fault returns a trouble with the content of the files.
func fault(format string, args ...any) problem {
	return problem{text: fmt.Sprintf(format, args...), level: slog.LevelError}
}

// setProblems replaces the list of problems, and logs those that are new or due for a reminder. i.mu must
// be held.
func (i *Identity) setProblems(found []problem) {
	for n, t := range found {
		if at := slices.IndexFunc(i.problems, func(old problem) bool { return old.text == t.text }); at >= 0 {
			found[n].logged = i.problems[at].logged
		}
		if time.Since(found[n].logged) > remindPeriod {
			found[n].logged = time.Now()
			i.log.Log(context.Background(), t.level, "certificates: "+t.text, "dir", i.dir)
		}
	}
	i.problems = found
}

// Troubles describes the current problems with the content of the files. It omits expiry, which
// callers can read from the certificate.
func (i *Identity) Troubles() (texts []string) {
	i.current()
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, t := range i.problems {
		if !t.dated {
			texts = append(texts, t.text)
		}
	}
	return texts
}

// Watch checks the files periodically until ctx ends, so that problems and an approaching expiry
// are logged even without connections.
func (i *Identity) Watch(ctx context.Context) error {
	if i == nil {
		return nil
	}
	tick := time.NewTicker(watchPeriod)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			i.current()
		case <-ctx.Done():
			return nil
		}
	}
}

// age reports a certificate that expires soon or is outside its validity period.
func (p *credentials) age(now time.Time) []problem {
	if p.own == nil {
		return nil
	}
	const renew = "renew it with localsnap cert; no restart is needed"
	from, end := p.own.Leaf.NotBefore, p.own.Leaf.NotAfter
	t := problem{level: slog.LevelError, dated: true}
	switch {
	case now.After(end):
		t.text = fmt.Sprintf("this process's certificate expired on %s, and peers reject it: %s", end.Format(time.DateTime), renew)
	case now.Before(from):
		t.text = fmt.Sprintf("this process's certificate is not valid before %s: check the clock", from.Format(time.DateTime))
	case end.Sub(now) < expiryWarning:
		t.level, t.text = slog.LevelWarn, fmt.Sprintf("this process's certificate expires soon, on %s: %s", end.Format(time.DateTime), renew)
	default:
		return nil
	}
	return []problem{t}
}

// serialLine matches a lowercase line of the revocation list and captures the serial number, if any.
// It accepts what localsnap cert show, openssl x509 -serial and openssl x509 -text print. The last
// prints a small number as "4096 (0x1000)", and a large one on the line after its label.
var serialLine = regexp.MustCompile(`^(?:serial\s*=|serial number:)?\s*(?:[0-9]+ \(0x([0-9a-f]+)\)|(?:0x)?([0-9a-f]+(?::[0-9a-f]+)*:?))$|^(?:serial number:)?$`)

var lineEnd = regexp.MustCompile(`\r\n?|\n`)

// readRevoked returns the revoked serial numbers and key IDs. Each malformed line yields an error and does not
// affect the others. The map is nil if the file cannot be read.
func readRevoked(dir string) (revoked map[string]bool, unreadable []error) {
	revoked = make(map[string]bool)
	for _, file := range []string{revokedFile, revokedKeysFile} {
		text, err := readText(filepath.Join(dir, file))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, []error{err}
		}
		for n, line := range lineEnd.Split(string(text), -1) {
			line, _, _ = strings.Cut(line, "#")
			found := serialLine.FindStringSubmatch(strings.ToLower(strings.TrimSpace(line)))
			if found == nil {
				unreadable = append(unreadable, fmt.Errorf("line %d of the file %s: %.64q is not a valid serial number: localsnap cert show prints serial numbers", n+1, file, line))
			} else if serial := strings.ReplaceAll(found[1]+found[2], ":", ""); serial != "" {
				revoked[strings.TrimLeft(serial, "0")] = true
			}
		}
	}
	return revoked, unreadable
}
