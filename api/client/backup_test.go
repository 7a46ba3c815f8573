package client

import (
	"strconv"
	"testing"
)

func TestCollectBackup(t *testing.T) {
	gone, unknown := &Error{Code: NotExist}, &Error{Code: BadRequest}
	for name, c := range map[string]struct {
		failures map[int]error // by the number of the request
		want     string        // empty for an error
	}{
		"no fault":                    {nil, "012"},
		"a new leader":                {map[int]error{3: gone}, "012"},
		"a new leader for each copy":  {map[int]error{3: gone, 6: gone, 9: gone}, ""},
		"an older server":             {map[int]error{1: unknown}, "whole"},
		"an older server in the copy": {map[int]error{3: unknown}, "whole"},
	} {
		requests, begun := 0, make(map[string]bool)
		part := func(r GetBackupPartRequest) (BackupPartReply, error) {
			requests++
			if err := c.failures[requests]; err != nil {
				begun[r.ID] = false
				return BackupPartReply{}, err
			}

			alive, known := begun[r.ID]
			if known && !alive {
				t.Errorf("%s: a failed copy's ID is used again", name)
			}
			begun[r.ID] = true
			if !known { // not ready
				return BackupPartReply{}, nil
			}
			return BackupPartReply{Parts: 3, Data: []byte(strconv.Itoa(r.Part))}, nil
		}

		file, err := CollectBackup(part, func() (BackupReply, error) { return BackupReply{File: []byte("whole")}, nil })
		if string(file) != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: got %q and %v, want %q", name, file, err, c.want)
		}
	}
}
