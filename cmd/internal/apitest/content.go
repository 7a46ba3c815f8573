package apitest

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
)

// Write writes text to the beginning of a volume.
func Write(t *testing.T, api *client.Client, user, file, text string) {
	t.Helper()
	v, err := volumeio.Open(t.Context(), api, volumeio.Options{User: user, File: file})
	if err != nil {
		t.Fatal(err)
	}

	_, err = v.WriteAt([]byte(text), 0)
	if err := errors.Join(err, v.Close()); err != nil {
		t.Fatal(err)
	}
}

// Read returns the first n bytes of a volume.
func Read(t *testing.T, api *client.Client, user, file string, n int) string {
	t.Helper()
	v, err := volumeio.Open(t.Context(), api, volumeio.Options{User: user, File: file, ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}

	data := make([]byte, n)
	_, err = v.ReadAt(data, 0)
	if err := errors.Join(err, v.Close()); err != nil {
		t.Fatal(err)
	}
	return string(data)
}
