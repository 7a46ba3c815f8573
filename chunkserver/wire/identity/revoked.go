package identity

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	// serialDigits is the length of each serial number that this package issues, in hexadecimal.
	serialDigits = 32
	// digestDigits is the length of a key ID, and of a certificate's SHA-256 fingerprint.
	digestDigits = 2 * sha256.Size
)

var revocationFiles = [...]string{revokedFile, revokedKeysFile}

// A revocationList is the parsed content of revocationFiles. It is immutable.
type revocationList struct {
	texts [len(revocationFiles)]string

	// lines names the line of each serial number, key ID and fingerprint. Its keys are in lowercase hexadecimal,
	// without leading zeros.
	lines map[string]string
	// faults describes the lines that may not revoke the certificate that their author has meant.
	faults []string
}

// readRevoked returns the revocation list of a directory. It returns previous, which may be nil, if the files have not
// changed since. It fails only if it cannot read a file.
func readRevoked(dir string, previous *revocationList) (*revocationList, error) {
	var texts [len(revocationFiles)]string
	for n, file := range revocationFiles {
		text, err := readText(filepath.Join(dir, file))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		texts[n] = string(text)
	}
	if previous != nil && previous.texts == texts {
		return previous, nil
	}

	list := &revocationList{texts: texts, lines: make(map[string]string)}
	for n, file := range revocationFiles {
		list.addFile(file, texts[n])
	}
	return list, nil
}

var lineEnd = regexp.MustCompile(`\r\n?|\n`)

func (l *revocationList) addFile(file, text string) {
	var above string
	for n, typed := range lineEnd.Split(text, -1) {
		place := fmt.Sprintf("line %d of the file %s", n+1, file)
		line := strings.ToLower(strings.TrimSpace(typed))

		numbers, err := parseRevocation(line, above)
		for _, number := range numbers {
			l.lines[strings.TrimLeft(number, "0")] = place
		}
		if err != nil {
			l.faults = append(l.faults, fmt.Sprintf("%s: %.64q %v", place, typed, err))
		}
		above = line
	}
}

// opensslLabel precedes a serial number in the output of openssl x509 -text. A long number is on the next line.
const opensslLabel = "serial number:"

var (
	// loneNumber matches a line with one number of any length, and captures its label and its digits. openssl prints a
	// small number as "4096 (0x1000)".
	loneNumber = regexp.MustCompile(`^(serial\s*=|` + opensslLabel + `)?\s*(?:[0-9]+ \(0x([0-9a-f]+)\)|(?:0x)?([0-9a-f]+(?::[0-9a-f]+)*:?))$`)
	// longNumber matches the numbers that are too long to be part of a name, a date or an address.
	longNumber = regexp.MustCompile(`[0-9a-f]{2}(?::[0-9a-f]{2}){7,}|[0-9a-f]{16,}`)
	// issuerRow matches the line of localsnap cert show for the issuer of a machine's certificate.
	issuerRow = regexp.MustCompile(`^` + serverCert + `\s+` + issuerPrefix)

	errNoSerial = fmt.Errorf("has no serial number of %d hexadecimal digits: copy the certificate's line from localsnap cert show", serialDigits)
	errOddSize  = fmt.Errorf("has a number that localsnap cannot have issued, because its serial numbers have %d hexadecimal digits: "+
		"copy the certificate's line from localsnap cert show, or write serial=NUMBER for a certificate from another tool", serialDigits)
	errPastedIssuer = errors.New("is the issuer of the line above, and would revoke every machine: delete the line, or leave only its serial number if you mean that")
)

// parseRevocation returns the numbers that a trimmed, lowercase line revokes. It can return numbers and an error.
// above is the previous line.
func parseRevocation(line, above string) (numbers []string, err error) {
	if issuerRow.MatchString(line) && strings.HasPrefix(above, serverCert) {
		return nil, errPastedIssuer
	}

	line, _, _ = strings.Cut(line, "#")
	line = strings.TrimSpace(line)
	if line == "" || line == opensslLabel {
		return nil, nil
	}

	if found := loneNumber.FindStringSubmatch(line); found != nil {
		numbers, err = splitNumber(found[2] + found[3])
		if labeled := found[1] != "" || above == opensslLabel; labeled {
			return numbers, nil
		}
		return numbers, err
	}

	for _, word := range longNumber.FindAllString(line, -1) {
		more, oddSize := splitNumber(word)
		numbers, err = append(numbers, more...), cmp.Or(err, oddSize)
	}
	if len(numbers) == 0 {
		return nil, errNoSerial
	}
	return numbers, err
}

// splitNumber returns the numbers that some hexadecimal digits can stand for. It also returns errOddSize if they are
// probably truncated, decimal, or no serial number at all.
func splitNumber(word string) ([]string, error) {
	digits := strings.ReplaceAll(word, ":", "")
	switch {
	case len(strings.TrimLeft(digits, "0")) == serialDigits:
		return []string{digits}, nil
	case len(digits) == digestDigits: // or two serial numbers, if a line was appended to a file without a final newline
		return []string{digits, digits[:serialDigits], digits[serialDigits:]}, nil
	}
	return []string{digits}, errOddSize
}

// has reports whether the list names a certificate or its key.
func (l *revocationList) has(cert *x509.Certificate) bool {
	if len(l.lines) == 0 {
		return false
	}

	fingerprint := sha256.Sum256(cert.Raw)
	names := []string{cert.SerialNumber.Text(16), KeyID(cert), hex.EncodeToString(fingerprint[:])}
	return slices.ContainsFunc(names, func(name string) bool { return l.lines[strings.TrimLeft(name, "0")] != "" })
}

// check returns an error if the list has a certificate of a peer's chain. So revoking an issuer revokes its certificates.
func (l *revocationList) check(chain []*x509.Certificate) error {
	for _, cert := range chain {
		if l.has(cert) {
			return fmt.Errorf("certificate %x of %q is revoked", cert.SerialNumber, HolderOf(cert))
		}
	}
	return nil
}

// problems returns the faults, and the lines that name one of the trusted CAs. No peer sends a CA's certificate, so
// those lines have no effect.
func (l *revocationList) problems(authorities []*x509.Certificate) (found []problem) {
	texts := slices.Clone(l.faults)
	for _, ca := range authorities {
		if place := l.lines[ca.SerialNumber.Text(16)]; place != "" {
			texts = append(texts, fmt.Sprintf("%s has the serial number of %s, which cannot be revoked: use the line of %s or %s", place, authorityCert, clientCert, serverCert))
		}
	}

	for _, text := range texts {
		found = append(found, fault("a revocation is not in effect: %s", text))
	}
	return found
}
