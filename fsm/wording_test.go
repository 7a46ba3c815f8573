package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

// reword replaces a text in all records of f, as if a version with another wording had written them.
func reword(t *testing.T, f *FSM, old, replacement string) {
	t.Helper()
	found := false
	must(f.committed().update(func(s *State) error {
		for name, value := range contents(s) {
			bucket, key, _ := strings.Cut(name, " ")
			if bucket != treeName && strings.Contains(value, old) {
				found = true
				must(s.bucket(bucket).Put([]byte(key), []byte(strings.ReplaceAll(value, old, replacement))))
			}
		}
		return nil
	}))
	if !found {
		t.Fatalf("no record contains %q", old)
	}
}

func TestWordingDoesNotMakeServersDiffer(t *testing.T) {
	t.Parallel()
	const longer = 2000 // more than a unit of a receipt's weight
	create := CreateVolume{User: "ann", Path: "/a", Size: gib}
	expire := func(n uint64) []Command {
		clone := Clone{User: "ann", Path: "/a", Name: "s", Destination: "/c", Lazy: true, UUID: id(10 + n), ExpiresIn: 1}
		return []Command{clone, Tick{Clock: 10 * n, Time: n}}
	}
	lapses := []Command{register(1, ""), register(2, "ssd"), CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)},
		AddPool{Name: "fast", Class: "ssd", Replicas: 1, Copysets: rangeOn(2, 1, 1, 1)}, create, BeginMove{Path: "/a", Pool: "fast", Mover: id(2), ByNodes: true, Time: 1}}
	for i := range uint64(maxAttempts + 1) {
		lapses = append(lapses, ClaimMove{Node: "n", Mover: id(100 + i), Time: (i + 1) * 2 * runLease})
	}

	for text, c := range map[string]struct{ before, after []Command }{
		"does not exist":         {[]Command{once("ann", "k", Extend{User: "ann", Path: "/a", Size: gib})}, []Command{Tick{Clock: 2 * receiptLife}}},
		"has no schedule":        {[]Command{create, once("ann", "k", ProtectVolume{Path: "/a", Protect: true})}, nil},
		"clone expired":          {append([]Command{create, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(2)}}, expire(1)...), expire(2)},
		"had no leader":          {[]Command{Tick{Clock: 2, Time: 1}, Tick{Clock: 3, Time: longOutage * 2, First: true}}, []Command{Tick{Clock: 4, Time: longOutage * 4, First: true}}},
		"has stopped responding": {lapses, nil},
	} {
		// A text in a binary record follows its length, so reword must keep that.
		for format, length := range map[uint64]int{wordingFormat: longer, binaryFormat: len(text)} {
			t.Run(fmt.Sprint(text, " in format ", format), func(t *testing.T) {
				one := open(t)
				do(t, one, InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format})
				applyAll(one, c.before...)
				other := copyOfState(t, one)
				reword(t, other, text, strings.Repeat("x", length))

				for _, commands := range [][]Command{nil, c.after, {Upgrade{Format: Format}}} {
					applyAll(one, commands...)
					applyAll(other, commands...)
					if digestOf(one) != digestOf(other) {
						t.Fatalf("the servers differ after %v", commands)
					}
				}
			})
		}
	}
}

func digestOf(f *FSM) Digest {
	d, err := f.Digest()
	must(err)
	return d
}

// The digest must still cover the rest of the records whose messages it leaves out.
func TestDigestCoversTheKindOfARefusal(t *testing.T) {
	t.Parallel()
	one := open(t)
	refused := once("ann", "k", Extend{User: "ann", Path: "/a", Size: gib})
	applyAll(one, Upgrade{Format: Format}, refused)
	other := copyOfState(t, one)

	receipt := func(kind Kind) string {
		return string(Receipt{Refusal: &Error{Kind: kind}}.encode(1, refused.Digest, Format))
	}
	reword(t, other, receipt(NotExist), receipt(NotOwner))
	if digestOf(one) == digestOf(other) {
		t.Error("the digests are equal")
	}
}

func TestReceiptBoundsItsMessage(t *testing.T) {
	t.Parallel()
	f := open(t)
	request := once("ann", "k", ReleaseSnapshot{User: "ann", Path: "/a", Name: "s", Owner: strings.Repeat("é", 15_000)})
	first := applyAll(f, Upgrade{Format: Format}, request)[1].Err.Error()

	stored := ask(t, f, func(s *State) ([]byte, error) { return bytes.Clone(s.storedReceipt(request.RequestKey)), nil })
	if len(first) < 30_000 || len(stored) > maxReceiptMessage+100 {
		t.Errorf("a refusal of %d bytes has a receipt of %d", len(first), len(stored))
	}

	again := receiptOf(t, f, request).Refusal.Detail
	keepsBothEnds := again[:100] == first[:100] && strings.HasSuffix(first, again[len(again)-100:])
	if !keepsBothEnds || !utf8.ValidString(again) {
		t.Errorf("the receipt has the refusal %q", again)
	}
}
