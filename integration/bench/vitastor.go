package main

import (
	"context"
	"strings"
)

// vitastor is an image of a running Vitastor cluster.
type vitastor struct {
	uncounted
	options []string
}

// newVitastor fills the image that the fio options select.
func newVitastor(ctx context.Context, options string, size int) (target, error) {
	v := &vitastor{options: strings.Fields(options)}
	return v, fill(ctx, size, v.options)
}

func (*vitastor) supports(j job) bool { return !j.partial && j.volume == nil }

func (v *vitastor) open(context.Context, job) ([]string, error) { return v.options, nil }

func (*vitastor) stop() {}
