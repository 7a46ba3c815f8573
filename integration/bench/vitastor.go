package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

// vitastorImage is an image of a running Vitastor cluster.
type vitastorImage struct{ options []string }

// newVitastor fills the image that the fio options select.
func newVitastor(ctx context.Context, options string) (*vitastorImage, error) {
	v := &vitastorImage{strings.Fields(options)}
	fill := append([]string{"--name=fill", "--thread", "--rw=write", "--bs=1m", "--iodepth=8"}, v.options...)
	if out, err := exec.CommandContext(ctx, "fio", fill...).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("fill the Vitastor image: %w\n%s", err, out)
	}
	return v, nil
}

func (*vitastorImage) name() string { return vitastor }

func (v *vitastorImage) open(context.Context, string) ([]string, error) { return v.options, nil }

func (*vitastorImage) cpu() (time.Duration, error) { return cpuOfAll("vitastor-osd") }

func (*vitastorImage) stop() {}
