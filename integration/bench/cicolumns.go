package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// A ciColumn is one way in which a job gets its directory.
type ciColumn struct {
	name   string
	binary string // of localsnap run; empty for the archive
	local  bool   // the job has --local-dir
	warm   bool   // an earlier job has used that directory
}

// archiveColumn is the column with which the others are compared.
var archiveColumn = ciColumn{name: "archive"}

// selectCIRows returns the rows in which -only selects a column. A baseline takes the place of the runner's binary,
// and uses the same cluster.
func (b *bench) selectCIRows() (rows []ciRow) {
	columns := []ciColumn{
		{name: "plain", binary: b.binary},
		archiveColumn,
		{name: "cold", binary: b.binary, local: true},
		{name: "warm", binary: b.binary, local: true, warm: true},
	}
	for _, binary := range b.baselines {
		columns = append(columns, ciColumn{name: filepath.Base(binary), binary: binary})
	}

	for _, row := range ciRows() {
		for _, column := range columns {
			if row.has(column) && b.only.MatchString(row.name+": "+column.name) {
				row.columns = append(row.columns, column)
			}
		}
		if len(row.columns) > 0 {
			rows = append(rows, row)
		}
	}
	return rows
}

// has reports whether a column says anything about a row.
func (row ciRow) has(column ciColumn) bool {
	if column == archiveColumn {
		return row.script != doNothing
	}
	return column.warm || row.earlierScript == ""
}

// localDir returns the --local-dir of the measured jobs.
func (r *runner) localDir() string { return filepath.Join(r.home, "local") }

// localFlags returns the flags for a local directory, with space for the largest content.
func localFlags(dir string) []string { return []string{"--local-dir", dir, "--local-size=10G"} }

// commandLine returns the command line of a job. All rounds begin with the same image.
func (r *runner) commandLine(row ciRow, column ciColumn) ([]string, error) {
	if column == archiveColumn {
		scripts := []string{"mkdir work", "cd work", restoreArchive(row.content.name), timed(row.script)}
		if row.saves {
			scripts = append(scripts, saveArchive("saved"))
		}
		return shell(scripts...), nil
	}

	var flags []string
	if column.local {
		flags = localFlags(r.localDir())
	}
	if row.saves {
		flags = append(flags, "--save", "--keep=1000")
	}
	binary, err := filepath.Abs(column.binary)
	return r.onDisk(binary, r.images[row.content].newest, flags, timed(row.script)), err
}

// onDisk returns the command line that runs a script in an image's directory.
func (r *runner) onDisk(binary, image string, flags []string, script string) []string {
	run := []string{binary, "run", image, "--mount", r.workDir(), "--patience=30s"} // a full pool must not stall the run
	return slices.Concat(run, flags, []string{"--"}, shell("cd work", script))
}

// An earlierJob is the job that a warm runner has run on the previous image.
type earlierJob struct {
	content *content
	script  string
}

// resetLocalDir leaves the local directory empty, or for a warm runner as the row's earlier job has left it. That job
// runs only once, and each round gets a copy of its directory.
func (r *runner) resetLocalDir(ctx context.Context, row ciRow, warm bool) error {
	if err := os.RemoveAll(r.localDir()); err != nil {
		return err
	}
	if !warm {
		return os.Mkdir(r.localDir(), 0o700)
	}

	earlier := row.earlierJob()
	if r.warmed[earlier] == "" {
		dir, err := os.MkdirTemp(r.home, "warm-")
		if err != nil {
			return err
		}
		job := r.onDisk(r.cluster.binary, r.images[row.content].previous, localFlags(dir), earlier.script)
		if err := r.runJob(ctx, job); err != nil {
			return fmt.Errorf("use the previous image: %w", err)
		}
		r.warmed[earlier] = dir
	}
	return execute(ctx, "cp", "--archive", r.warmed[earlier], r.localDir())
}
