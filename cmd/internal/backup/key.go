package backup

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"filippo.io/age"
)

// Key encrypts a repository. It is an age X25519 identity, so the age tool can decrypt every object.
type Key struct {
	identity *age.X25519Identity
	names    []byte // HMAC key for object names
}

// NewKey generates a key and returns the content of its key file.
func NewKey() (string, error) {
	//lint:ignore SA1019 The repository's format has X25519 keys. Released versions and Debian's age cannot read hybrid ones.
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("# localsnap backup key. The backups cannot be restored without it: keep a copy elsewhere.\n%s\n", identity), nil
}

// ParseKey parses the content of a key file.
func ParseKey(text string) (*Key, error) {
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	for i := range lines { // tolerate the whitespace of a retyped or pasted key
		lines[i] = strings.TrimSpace(lines[i])
	}
	found, err := age.ParseIdentities(strings.NewReader(strings.Join(lines, "\n")))
	if err != nil {
		return nil, errors.New("not a key file from localsnap backup key or age-keygen")
	}
	identity, ok := found[0].(*age.X25519Identity)
	if !ok || len(found) > 1 {
		return nil, errors.New("the file must contain exactly one key, starting with AGE-SECRET-KEY-1")
	}
	names, err := hkdf.Key(sha256.New, []byte(identity.String()), nil, "names of localsnap's backups", sha256.Size)
	return &Key{identity, names}, err
}

// name returns the SHA-256 of content in hexadecimal. With a key it returns an HMAC instead, so that names
// reveal nothing about the content.
func (k *Key) name(content []byte) string {
	if k == nil {
		sum := sha256.Sum256(content)
		return hex.EncodeToString(sum[:])
	}
	keyed := hmac.New(sha256.New, k.names)
	keyed.Write(content)
	return hex.EncodeToString(keyed.Sum(nil))
}

func (k *Key) encrypt(data []byte) ([]byte, error) {
	if k == nil {
		return data, nil
	}
	var to bytes.Buffer
	to.Grow(len(data) + len(data)/1024 + 1024)
	w, err := age.Encrypt(&to, k.identity.Recipient())
	if err != nil {
		return nil, err
	}
	_, err = w.Write(data)
	err = errors.Join(err, w.Close())
	return to.Bytes(), err
}

func (k *Key) decrypt(data []byte) ([]byte, error) {
	if k == nil {
		return data, nil
	}
	r, err := age.Decrypt(bytes.NewReader(data), k.identity)
	if err != nil {
		return nil, err
	}

	plain := bytes.NewBuffer(make([]byte, 0, len(data)+bytes.MinRead)) // it is shorter than data, so this never grows
	_, err = plain.ReadFrom(r)
	return plain.Bytes(), err
}
