package index

import (
	"bytes"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// savedPair returns an encoded directory, its member, and that member as version 0.7.0 writes it.
func savedPair(lsn chunk.LSN, parts uint64) (encoded, member, oldMember []byte) {
	d := directory{lsn: lsn, layers: []layerParts{{parts: parts}}}
	oldMember = d.appendStamps(d.member(0).encode())
	return d.encode(), appendChecksum(bytes.Clone(oldMember), d.encode()), oldMember
}

func TestCurrentDirectoryOfRemnant(t *testing.T) {
	type values = [][]byte
	current, member, oldMember := savedPair(2, 1)
	beforeCopy, _, _ := savedPair(2, 3) // a copy need not change the LSN
	beforeWrite, earlierMember, _ := savedPair(1, 1)
	for name, test := range map[string]struct {
		members, directories, unused values
		want                         []byte
	}{
		"no member":                {nil, values{current}, nil, current},
		"another with that LSN":    {values{member}, values{beforeCopy}, nil, nil},
		"one of two confirmed":     {values{member}, values{beforeCopy, current}, nil, current},
		"both confirmed":           {values{member, earlierMember}, values{current, beforeWrite}, nil, nil},
		"in a free page":           {values{member}, nil, values{beforeCopy, current}, current},
		"older one in a free page": {values{member}, nil, values{beforeCopy}, nil},
		"0.7.0":                    {values{oldMember}, values{current}, nil, current},
		"0.7.0, outdated":          {values{oldMember}, values{beforeWrite}, nil, nil},
		"0.7.0, in a free page":    {values{oldMember}, nil, values{beforeCopy}, nil},
	} {
		r := &remnant{members: test.members, directories: test.directories}
		r.recoverDirectory(test.unused)
		if _, got := r.current(); !bytes.Equal(got, test.want) {
			t.Errorf("%s: directory %x, want %x", name, got, test.want)
		}
	}
}

func TestWitnessOfAbsentRemnant(t *testing.T) {
	if !(Witnesses{}).with(chunk.Ref{Volume: 1}, 1).refute(remnants{}) {
		t.Error("a rebuild that lacks a witnessed chunk counts as exact")
	}
}
