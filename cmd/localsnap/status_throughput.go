package main

import (
	"fmt"
	"io"
	"time"

	"github.com/localsnap/localsnap/internal/bytesize"
)

// showProgress runs do, and shows its progress, throughput and remaining time on stderr. Count returns
// the bytes to process, or 0 if that is not known, and the bytes processed.
func showProgress(stderr io.Writer, what string, count func() (total, done uint64), do func() error) error {
	result := make(chan error, 1)
	go func() { result <- do() }()
	bar, began := progress{w: stderr, what: plain(what), terminal: isTerminal(stderr), next: time.Now().Add(waitLine)}, time.Now()
	defer bar.end()
	tick := time.NewTicker(waitPoll)
	defer tick.Stop()
	for {
		select {
		case err := <-result:
			if err == nil && bar.shown {
				if total, _ := count(); total > 0 {
					bar.at(100, true)
				}
			}
			return err
		case <-tick.C:
		}
		total, done := count()
		seconds := time.Since(began).Seconds()
		bar.note = fmt.Sprintf(", %s/s", bytesize.About(uint64(float64(done)/seconds)))
		switch {
		case total > 0:
			if done > 0 {
				left := time.Duration(float64(total-done) / float64(done) * seconds * float64(time.Second))
				bar.note += fmt.Sprintf(", %v left", left.Round(time.Second))
			}
			bar.at(int(100*done/total), false)
		case done > 0:
			bar.amount(done)
		}
	}
}

// amount shows the bytes processed by an operation whose total is not known.
func (p *progress) amount(bytes uint64) {
	if p.terminal {
		fmt.Fprintf(p.w, "\r%s: %s%s\x1b[K", p.what, bytesize.About(bytes), p.note)
		p.shown = true
	} else if now := time.Now(); !now.Before(p.next) {
		fmt.Fprintf(p.w, "%s: %s%s\n", p.what, bytesize.About(bytes), p.note)
		p.next = now.Add(waitLine)
	}
}
