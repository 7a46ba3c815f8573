package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/integration/internal/source"
)

// A goCache is a directory with a real Go build cache and its history. Each generation is the files that the build
// of one commit of localsnap has added. The builds take minutes, so later runs reuse the directory. It contains:
//
//	cache    the cache after the last generation
//	N.list   the paths that generation N has added, in the order of their creation
//	source   the last commit, and the program that the jobs build
type goCache struct {
	dir     string
	tool    string // path of the go command
	modules string // GOMODCACHE
}

const (
	// savedGenerations make up the image. There is one more generation, which the saving jobs add.
	savedGenerations = 20
	// lastCommit is version 0.9.0. A fixed history makes the figures of different versions comparable.
	lastCommit = "c9345904"

	// jobProgram needs 263 packages, which make up a tenth of the cache's bytes with Go 1.26.
	jobProgram = `package main

import (
	_ "github.com/localsnap/localsnap/chunkserver/disk"
	_ "github.com/localsnap/localsnap/chunkserver/gateway"
)

func main() {}
`
	// buildJob is a script that compiles and links that program, with the working directory as its cache.
	buildJob = `GOCACHE=$PWD "$GO" -C "$GENERATIONS/source" build -o /dev/null ./benchjob`
	// readOldEntries is a script that reads another tenth, from the packages that early commits have changed. 141 is SIGPIPE.
	readOldEntries = `{ tar -c --no-recursion -T <(cat "$GENERATIONS"/{1..18}.list) || [ $? = 141 ]; } | head -c 140M | wc -c`
)

// openGoCache builds the generations that are missing in dir.
func openGoCache(ctx context.Context, dir string) (c goCache, err error) {
	if c.dir, err = filepath.Abs(dir); err != nil {
		return c, err
	}
	settings, err := lines(exec.CommandContext(ctx, "go", "env", "GOROOT", "GOMODCACHE"))
	if err != nil {
		return c, err
	}
	c.tool, c.modules = filepath.Join(settings[0], "bin/go"), settings[1]

	commits, err := lines(exec.CommandContext(ctx, "git", "rev-list", "--reverse", "--first-parent", fmt.Sprint("--max-count=", savedGenerations+1),
		lastCommit, "--", ":/*.go", ":!/*_test.go", ":!/integration"))
	if err != nil {
		return c, err
	}
	for generation, commit := range commits {
		if _, err := os.Stat(c.list(generation)); err == nil {
			continue
		}
		fmt.Printf("building generation %d of %d in %s\n", generation+1, len(commits), dir)
		if err := c.build(ctx, generation, commit); err != nil {
			return c, err
		}
	}

	program := filepath.Join(c.source(), "benchjob")
	if err := os.MkdirAll(program, 0o755); err != nil {
		return c, err
	}
	return c, os.WriteFile(filepath.Join(program, "main.go"), []byte(jobProgram), 0o644)
}

func (c goCache) files() string { return filepath.Join(c.dir, "cache") }

func (c goCache) source() string { return filepath.Join(c.dir, "source") }

func (c goCache) list(generation int) string {
	return filepath.Join(c.dir, fmt.Sprint(generation, ".list"))
}

// environment returns the variables of all builds and scripts, apart from GOCACHE.
func (c goCache) environment() []string {
	return []string{
		"GO=" + c.tool, "GENERATIONS=" + c.dir,
		"GOMODCACHE=" + c.modules, "CGO_ENABLED=0", "GOFLAGS=-trimpath -buildvcs=false",
	}
}

// build adds a generation. It writes the list last, so an interrupted build is repeated.
func (c goCache) build(ctx context.Context, generation int, commit string) error {
	if err := os.RemoveAll(c.source()); err != nil {
		return err
	}
	if err := os.MkdirAll(c.source(), 0o755); err != nil {
		return err
	}
	if err := source.Extract(ctx, commit, c.source()); err != nil {
		return err
	}

	compile := exec.CommandContext(ctx, c.tool, "list", "-export", "./cmd/localsnap") // linking would add nothing to the cache
	compile.Dir = c.source()
	compile.Env = slices.Concat(os.Environ(), c.environment(), []string{"GOCACHE=" + c.files()})
	if _, err := lines(compile); err != nil {
		return err
	}

	added, err := c.addedBy(generation)
	if err != nil {
		return err
	}
	return os.WriteFile(c.list(generation), []byte(strings.Join(added, "\n")+"\n"), 0o644)
}

// addedBy returns the cache's paths that no earlier generation lists: the directories, and then the files by age.
func (c goCache) addedBy(generation int) (added []string, err error) {
	known := map[string]bool{".": true}
	for earlier := range generation {
		text, err := os.ReadFile(c.list(earlier))
		if err != nil {
			return nil, err
		}
		for path := range strings.FieldsSeq(string(text)) {
			known[path] = true
		}
	}

	created := make(map[string]time.Time) // zero for directories
	err = fs.WalkDir(os.DirFS(c.files()), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || known[path] {
			return err
		}
		added = append(added, path)
		info, err := entry.Info()
		if err == nil && !info.IsDir() {
			created[path] = info.ModTime()
		}
		return err
	})
	slices.SortStableFunc(added, func(a, b string) int { return created[a].Compare(created[b]) })
	return added, err
}

// addGeneration returns a script that copies a generation into the working directory. Go updates the time of each file
// that it uses, unless that is less than an hour old. The file trim.txt postpones Go's daily scan of the whole cache.
func addGeneration(generation int) string {
	return fmt.Sprintf(`tar -c -C "$GENERATIONS/cache" --no-recursion --mtime='2 hours ago' -T "$GENERATIONS/%d.list" | tar -x
date +%%s >trim.txt`, generation)
}

// lines returns the lines of a command's output.
func lines(cmd *exec.Cmd) ([]string, error) {
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", cmd, err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n"), nil
}
