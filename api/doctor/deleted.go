package doctor

import (
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkDeletedFiles reports the drives and servers that still run, although another program has deleted their files.
func checkDeletedFiles(e *examination) {
	e.judgeConnected("deleted-files", func(k string, c client.Chunkserver) {
		if c.MissingFile == "" {
			e.sound(k, e.label(c)+" has all its files again")
			return
		}
		backUp := run("before any restart, back up the volumes", "localsnap backup create --help")
		e.add(Finding{
			Key: k, Severity: Problem, Title: "files of " + e.label(c) + " were deleted",
			What:    "files of " + e.name(c) + " were deleted, such as " + quote.Word(c.MissingFile),
			Why:     "The drive works only through the files that it has open, and loses its replicas when it stops. Further writes can stop it. Back up before any restart.",
			Actions: append(steps(backUp, e.at(c).hand(findDeleter)), e.replace(c)...),
		}).immediately()
	})

	for _, s := range e.Servers.Servers {
		switch k := key("deleted-server-files", s.ID); {
		case !s.Connected:
			e.unknown(k)
		case s.MissingFile == "":
			e.sound(k, serverKey(s)+" has all its files again")
		default:
			reportDeletedServerFiles(e, k, s)
		}
	}
}

const findDeleter = "stop the program that has deleted them"

func reportDeletedServerFiles(e *examination, k string, s client.Server) {
	e.add(Finding{
		Key: k, Severity: Problem, Title: "files of " + serverKey(s) + " were deleted",
		What: "files of " + serverName(s) + " were deleted, such as " + quote.Word(s.MissingFile),
		Why:  "The server works from its memory, and loses its copy of the metadata when it stops. Back up before any restart.",
		Actions: steps(
			run("before any restart, back up the metadata", "localsnap cluster backup FILE"),
			e.atServer(s).hand(findDeleter),
			hand(`replace the server; see "The files of a running server are deleted" in `+lostServersPage),
		),
	}).immediately()
}
