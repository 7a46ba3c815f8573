package doctor

import (
	"slices"

	"github.com/localsnap/localsnap/internal/quote"
)

// checkSecrets reports the files with secrets that other users can read.
func checkSecrets(e *examination) {
	var reported []string
	for _, r := range e.BackupJobs.Runners {
		for _, path := range r.Exposed {
			reportExposed(e, r.Name, path)
		}
		reported = append(reported, r.Exposed...)
	}
	for _, path := range e.Exposed {
		if !slices.Contains(reported, path) { // probably by this machine's runner
			reportExposed(e, "this machine", path)
		}
	}
}

func reportExposed(e *examination, machine, path string) {
	e.add(Finding{
		Key: key("exposed", machine+" "+path), Severity: Warning, What: "other users on " + machine + " can read the secrets in " + abridge(path),
		Why:     "The file is still used. With its secrets, those users can read or delete the backups.",
		Actions: steps(run("on "+machine, "chmod 600 "+quote.Argument(path)), hand("replace the secrets if they may have been read")),
	})
}

// checkSettings reports the mistakes in this machine's configuration files.
func checkSettings(e *examination) {
	for _, mistake := range e.Mistakes {
		e.add(Finding{
			Key: key("setting", mistake), Severity: Warning, What: mistake,
			Why: "The service that reads this file may not start, or may use other settings than you intend.", Actions: steps(hand("correct that line")),
		})
	}
}
