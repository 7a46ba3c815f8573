package main

import (
	"archive/tar"
	"bytes"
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
}

// content is what a job finds in its directory.
type content struct {
	name string
	// generations are scripts. Each one changes the result of the previous one, and is saved as an image.
	generations []string
	// input, if set, returns the standard input of those scripts.
	input func() (io.Reader, error)
}

var (
	buildCache = &content{name: "cache", generations: cacheGenerations()}
	smallFiles = &content{name: "files", generations: []string{"tar -x"}, input: smallFilesArchive}
	database   = &content{name: "database", generations: []string{createDatabase}}
)

func ciRows() (rows []ciRow) {
	const readAll = "tar -c . | wc -c" // tar would skip the data if it wrote to /dev/null
	jobs := []ciRow{
		{name: "cache, a tenth", content: buildCache, script: buildJob},
		{name: "cache, a tenth, saved", content: buildCache, script: buildJob + "\n" + addGeneration(savedGenerations), saves: true},
		{name: "cache, all", content: buildCache, script: readAll},
		{name: "small files", content: smallFiles, script: readAll},
		{name: "database", content: database, script: testDatabase("on")},
		{name: "database, fsync=off", content: database, script: testDatabase("off")},
	}

	for _, roundTrip := range []time.Duration{500 * time.Microsecond, 5 * time.Millisecond, 25 * time.Millisecond} {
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

const createDatabase = postgresTools + `install -d -o postgres data
pg initdb --no-sync
start -c fsync=off
pg pgbench -i -q -s 10
pg pg_ctl stop`

// testDatabase returns a script that starts PostgreSQL, creates 30 tables, and commits 300 times.
func testDatabase(fsync string) string {
	return postgresTools + "start -c fsync=" + fsync + `
for i in $(seq 30); do
	echo "create table t$i (id serial primary key, name text unique); insert into t$i (name) values ('a');"
done | pg psql -q -v ON_ERROR_STOP=1
pg pgbench -n -t 300 --random-seed=1`
}
