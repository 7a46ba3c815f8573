package main

import (
	"archive/tar"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"time"
)

// A ciRow is a job of the setup "ci" at one distance. Scripts run in bash, in the directory that has the content.
type ciRow struct {
	name      string
	roundTrip time.Duration
	content   *content
	script    string
	saves     bool

	// earlierScript is what a warm runner has run on the previous image, if that is not script.
	earlierScript string
	// columns are those that -only selects.
	columns []ciColumn
}

func (row ciRow) earlierJob() earlierJob {
	return earlierJob{row.content, cmp.Or(row.earlierScript, row.script)}
}

// content is what a job finds in its directory.
type content struct {
	name string
	size string // of the volume
	// generations are at least two scripts. Each one changes the result of the previous one, and is saved as an image.
	generations []string
	// input, if set, returns the standard input of the first script.
	input func() (io.Reader, error)
}

const (
	doNothing = "true"
	// changeSmallFiles changes one file in a hundred.
	changeSmallFiles = `for file in p00/*/*; do echo >>"$file"; done`
)

var (
	buildCache    = &content{name: "cache", size: "20G", generations: cacheGenerations()}
	smallFiles    = &content{name: "files", size: "20G", generations: []string{"tar -x", changeSmallFiles}, input: smallFilesArchive}
	database      = &content{name: "database", size: "20G", generations: []string{createDatabase(10, ""), changeDatabase}}
	largeDatabase = &content{name: "large-database", size: "20G", generations: []string{createDatabase(340, withoutLog), changeDatabase}}
	emptyVolume   = &content{name: "empty", size: "20G", generations: []string{doNothing, doNothing}}
	hugeVolume    = &content{name: "huge", size: "1T", generations: []string{doNothing, doNothing}}
)

func ciRows() (rows []ciRow) {
	const readAll = "tar -c . | wc -c" // tar would skip the data if it wrote to /dev/null
	jobs := []ciRow{
		{name: "cache, a tenth", content: buildCache, script: buildJob},
		{name: "cache, a tenth, saved", content: buildCache, script: buildJob + "\n" + addGeneration(savedGenerations), saves: true},
		{name: "cache, another tenth", content: buildCache, script: buildJob, earlierScript: readOldEntries},
		{name: "cache, all", content: buildCache, script: readAll},
		{name: "small files", content: smallFiles, script: readAll},
		{name: "database", content: database, script: testDatabase("on")},
		{name: "database, fsync=off", content: database, script: testDatabase("off")},
		{name: "database, 5 GiB", content: largeDatabase, script: testDatabase("on")},
		{name: "empty", content: emptyVolume, script: doNothing},
		{name: "empty, saved", content: emptyVolume, script: doNothing, saves: true},
		{name: "empty, 1 TiB", content: hugeVolume, script: doNothing},
		{name: "empty, 1 TiB, saved", content: hugeVolume, script: doNothing, saves: true},
	}

	for _, roundTrip := range []time.Duration{500 * time.Microsecond, 25 * time.Millisecond} {
		for _, row := range jobs {
			row.name = fmt.Sprintf("%g ms: %s", roundTrip.Seconds()*1e3, row.name)
			row.roundTrip = roundTrip
			rows = append(rows, row)
		}
	}
	return rows
}

func cacheGenerations() (scripts []string) {
	for generation := range savedGenerations {
		scripts = append(scripts, addGeneration(generation))
	}
	return scripts
}

// smallFilesArchive returns a tar archive of 20,000 incompressible files in 2,000 directories. Their median size is 3 KB.
func smallFilesArchive() (io.Reader, error) {
	data := rand.NewChaCha8([32]byte{})
	sizes := rand.New(rand.NewPCG(1, 1))
	var written bytes.Buffer
	archive := tar.NewWriter(&written)

	for i := range 20_000 {
		size := 1 + min(200_000, int64(math.Exp(8+1.2*sizes.NormFloat64())))
		name := fmt.Sprintf("p%02d/d%d/f%d.js", i/200, i/10%20, i%10)
		if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: size, ModTime: time.Now()}); err != nil {
			return nil, err
		}
		if _, err := io.CopyN(archive, data, size); err != nil {
			return nil, err
		}
	}
	return &written, archive.Close()
}

// postgresTools begins the scripts that run PostgreSQL. The server listens only on a socket, which is not on the disk.
const postgresTools = `programs=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -1)
pg() { setpriv --reuid postgres --regid postgres --clear-groups "$programs/$1" "${@:2}"; }
export PGDATA=$PWD/data PGHOST=$(mktemp -d) PGDATABASE=postgres
chown postgres "$PGHOST"
trap '[ ! -e data/postmaster.pid ] || pg pg_ctl -m immediate stop; rm -r "$PGHOST"' EXIT
start() { pg pg_ctl -o "-k $PGHOST -h '' $*" -l "$PGHOST/log" -t 600 start; }
`

// withoutLog are the options with which PostgreSQL fills a new table without writing it to its log too.
const withoutLog = "-c wal_level=minimal -c max_wal_senders=0"

// createDatabase returns a script that creates pgbench's tables, which take 15 MiB for each unit of scale.
func createDatabase(scale int, options string) string {
	return postgresTools + fmt.Sprintf(`install -d -o postgres data
pg initdb --no-sync
start -c fsync=off %s
pg pgbench -i -q -s %d
pg pg_ctl -t 600 stop`, options, scale)
}

// changeDatabase commits 300 times, to other rows than testDatabase does.
const changeDatabase = postgresTools + `start -c fsync=off
pg pgbench -n -t 300 --random-seed=2
pg pg_ctl stop`

// testDatabase returns a script that starts PostgreSQL, creates 30 tables, and commits 300 times.
func testDatabase(fsync string) string {
	return postgresTools + "start -c fsync=" + fsync + `
for i in $(seq 30); do
	echo "create table t$i (id serial primary key, name text unique); insert into t$i (name) values ('a');"
done | pg psql -q -v ON_ERROR_STOP=1
pg pgbench -n -t 300 --random-seed=1`
}
