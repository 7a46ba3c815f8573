package chunkserver

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// fileCheckPeriod is the interval at which a chunkserver checks that its files still exist.
const fileCheckPeriod = 10 * time.Second

// watchFiles keeps s.missingFile current until the server stops. The server continues without a file, because its
// open handle may be the only way to the data.
func (s *Server) watchFiles() {
	for last := ""; sleep.For(s.ctx, fileCheckPeriod) == nil; {
		missing := s.store.MissingFile()
		if missing != "" && last == "" {
			s.log.Error("a file of this drive was deleted: back up the volumes before any restart", "file", missing)
		}
		last = missing
		s.missingFile.Store(&missing)
	}
}

// addStoreFaults adds the devices that have lost writes, and a deleted file, to a heartbeat.
func (s *Server) addStoreFaults(sign *wire.Heartbeat) {
	sign.ForgetfulDrive, sign.ForgetfulJournal = s.store.Forgetful()
	if missing := s.missingFile.Load(); missing != nil {
		sign.MissingFile = *missing
	}
}
