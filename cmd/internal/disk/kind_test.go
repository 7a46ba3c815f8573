package disk

import "testing"

// These are all combinations of the flags that a release has written into a record.
func TestKindAgreesWithTheRecordedFlags(t *testing.T) {
	t.Parallel()
	for want, d := range map[kind]Disk{
		ordinary:        {},
		disposableClone: {Disposable: true},
		expiringCopy:    {Private: true, Disposable: true},
		unconfirmedCopy: {Private: true},
		jobCopy:         {Job: true, Private: true, Disposable: true},
		draft:           {Job: true, Draft: true, Disposable: true},
	} {
		k := d.kind()
		derived := Disk{Job: k.isJob(), Draft: k == draft, Private: k.isPrivate(), Disposable: k.isDisposable()}
		if k != want || derived != d {
			t.Errorf("%+v has the kind %d, want %d", d, k, want)
		}
	}
}
