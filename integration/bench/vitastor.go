package main

import (
	"context"
	"strings"
	"time"
)

// vitastorImage is an image of a running Vitastor cluster.
type vitastorImage struct{ options []string }

// newVitastor fills the image that the fio options select.
func newVitastor(ctx context.Context, options string, size int) (*vitastorImage, error) {
	v := &vitastorImage{strings.Fields(options)}
	return v, fill(ctx, size, v.options)
}

func (v *vitastorImage) open(context.Context, string) ([]string, error) { return v.options, nil }

func (*vitastorImage) cpu() (time.Duration, error) { return cpuOfAll("vitastor-osd") }

func (*vitastorImage) stop() {}
