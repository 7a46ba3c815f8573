package page

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

var limitAction = action{
	Title: "Set the limit", done: "Limit set.",
	Says: "All clients of the volume share the limit, which applies within a second. New clones inherit it. Leave a field empty for no limit.",
	Fields: []field{
		{Name: "IOPS", Label: "Operations per second", Hint: "Reads and writes together, at least 10", Optional: true},
		{Name: "Bandwidth", Label: "Throughput per second", Hint: "Such as 100M, at least 1M", Optional: true},
		{Name: "Burst", Label: "Burst in seconds", Hint: "An idle volume saves this much of its allowance. The default is 1.", Optional: true},
	},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		info, err := v.volume(ctx, form.File)
		if info.Limit == nil {
			return err
		}
		if info.Limit.IOPS > 0 {
			form.field("IOPS").Value = fmt.Sprint(info.Limit.IOPS)
		}
		if info.Limit.Bandwidth > 0 {
			form.field("Bandwidth").Value = bytesize.Text(info.Limit.Bandwidth)
		}
		if info.Limit.Burst > 0 {
			form.field("Burst").Value = fmt.Sprint(info.Limit.Burst)
		}
		return nil
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		limit, err := limitOf(form)
		if err != nil {
			return "", err
		}
		file := form.Get("File")
		return volumePage(file), v.api.LimitFile(ctx, client.LimitFileRequest{User: v.user(), File: file, Limit: limit})
	},
}

// limitOf returns the limit in the fields of limitAction.
func limitOf(form url.Values) (limit client.Limit, err error) {
	var errs [3]error
	limit.IOPS, errs[0] = optionalNumber(form, "IOPS", "number of operations")
	limit.Bandwidth, errs[1] = optionalRate(form, "Bandwidth")
	if limit.IOPS > 0 || limit.Bandwidth > 0 {
		limit.Burst, errs[2] = optionalNumber(form, "Burst", "burst")
	}
	return limit, errors.Join(errs[:]...)
}

// optionalNumber returns the whole number in a field, or 0 if the field is empty. noun names it in the error.
func optionalNumber(form url.Values, name, noun string) (uint64, error) {
	text := form.Get(name)
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid %s %.64q: enter a whole number, or nothing", noun, text)
	}
	return n, nil
}

// optionalRate returns the bytes per second in a field, or 0 if the field is empty.
func optionalRate(form url.Values, name string) (uint64, error) {
	text := form.Get(name)
	if text == "" {
		return 0, nil
	}
	var rate bytesize.Bandwidth
	err := rate.UnmarshalText([]byte(text))
	return uint64(rate), err
}
