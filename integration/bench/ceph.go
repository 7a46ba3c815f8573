package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// rbd is an image of a running Ceph cluster, and its clones.
type rbd struct {
	uncounted
	conf   string
	clones []string
}

const (
	rbdImage    = "localsnap-bench"
	rbdSnapshot = "rbd/" + rbdImage + "@parent"
)

func newRBD(ctx context.Context, conf string, size int) (target, error) {
	r := &rbd{conf: conf}
	if err := os.Setenv("CEPH_CONF", conf); err != nil { // for fio
		return nil, err
	}
	if err := r.run(ctx, []string{"create", "--size", strconv.Itoa(size), "rbd/" + rbdImage}); err != nil {
		return nil, err
	}
	if err := r.run(ctx, uncached(rbdImage)); err != nil {
		return r, err
	}
	return r, fill(ctx, size, rbdOptions(rbdImage))
}

// uncached returns the rbd arguments that disable an image's cache, so that it acknowledges
// only durable writes, as localsnap does.
func uncached(image string) []string {
	return []string{"config", "image", "set", "rbd/" + image, "rbd_cache", "false"}
}

func (r *rbd) run(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if out, err := exec.CommandContext(ctx, "rbd", append([]string{"--conf", r.conf}, args...)...).CombinedOutput(); err != nil {
			return fmt.Errorf("rbd %s: %w\n%s", strings.Join(args, " "), err, out)
		}
	}
	return nil
}

// clone creates a clone of the image. All clones share the snapshot taken for the first one.
func (r *rbd) clone(ctx context.Context) (string, error) {
	if len(r.clones) == 0 {
		if err := r.run(ctx, []string{"snap", "create", rbdSnapshot}, []string{"snap", "protect", rbdSnapshot}); err != nil {
			return "", err
		}
	}
	name := rbdImage + "-" + strconv.Itoa(len(r.clones)+1)
	r.clones = append(r.clones, name)
	return name, r.run(ctx, []string{"clone", rbdSnapshot, "rbd/" + name}, uncached(name))
}

func (*rbd) supports(j job) bool { return !j.rotate }

func (r *rbd) open(ctx context.Context, j job) (options []string, err error) {
	image := rbdImage
	if j.volume != nil {
		image, err = r.clone(ctx)
	}
	return rbdOptions(image), err
}

func rbdOptions(image string) []string {
	return []string{"--ioengine=rbd", "--clientname=admin", "--pool=rbd", "--rbdname=" + image}
}

func (r *rbd) stop() {
	var commands [][]string
	for _, name := range r.clones {
		commands = append(commands, []string{"rm", "rbd/" + name})
	}
	if len(r.clones) > 0 {
		commands = append(commands, []string{"snap", "unprotect", rbdSnapshot}, []string{"snap", "purge", "rbd/" + rbdImage})
	}
	commands = append(commands, []string{"rm", "rbd/" + rbdImage})
	if err := r.run(context.Background(), commands...); err != nil {
		fmt.Fprintln(os.Stderr, "bench: cannot remove the RBD images:", err)
	}
}
