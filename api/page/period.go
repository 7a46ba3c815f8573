package page

import (
	"fmt"
	"maps"
	"net/url"
	"strconv"

	"github.com/localsnap/localsnap/api/client"
)

// namedPeriods are the lengths that the graphs offer, in seconds.
var namedPeriods = []struct {
	name    string
	seconds uint64
}{{"hour", hour}, {"day", day}, {"week", week}, {"month", 30 * day}, {"year", maxPeriod}}

const maxPeriod = 365 * day

// A window is the period that a page's graphs and rankings cover. The URL has it in the parameters period, which is a
// name or a number of seconds, and end, in seconds since the Unix epoch.
type window struct {
	seconds uint64
	end     uint64 // 0 means now

	path  string
	query url.Values // the page's other parameters
}

func parseWindow(u *url.URL) (window, error) {
	w := window{seconds: hour, path: u.Path, query: u.Query()}
	length, end := w.query.Get("period"), w.query.Get("end")
	for _, name := range []string{"period", "end", "done", "rounded", "adopted"} { // the last three confirm an action once
		w.query.Del(name)
	}
	if end != "" {
		seconds, err := strconv.ParseUint(end, 10, 40)
		if err != nil {
			return w, fmt.Errorf("the end %.20q is not a number of seconds since 1970", end)
		}
		w.end = seconds
	}
	if length == "" {
		return w, nil
	}
	for _, p := range namedPeriods {
		if p.name == length {
			w.seconds = p.seconds
			return w, nil
		}
	}
	seconds, err := strconv.ParseUint(length, 10, 64)
	if err != nil || seconds < minute || seconds > maxPeriod {
		return w, fmt.Errorf("the period %.20q is not between a minute and a year", length)
	}
	w.seconds = seconds
	return w, nil
}

func (w window) request() client.HistoryPeriod {
	return client.HistoryPeriod{Seconds: w.seconds, End: w.end * 1e6}
}

// name returns the value of the parameter period.
func (w window) name() string {
	for _, p := range namedPeriods {
		if p.seconds == w.seconds {
			return p.name
		}
	}
	return strconv.FormatUint(w.seconds, 10)
}

// url returns the address of w's page with w's period.
func (w window) url() string {
	query := url.Values{"period": {w.name()}}
	maps.Copy(query, w.query)
	if w.end != 0 {
		query.Set("end", strconv.FormatUint(w.end, 10))
	}
	return w.path + "?" + query.Encode()
}

// Link returns the address of another page that shows the same period. pairs are its parameters, as for link.
func (w window) Link(path string, pairs ...string) string {
	w.path, w.query = path, url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			w.query.Set(pairs[i], pairs[i+1])
		}
	}
	return w.url()
}

// A periodLink selects one of the named periods, up to now.
type periodLink struct {
	Name, URL string
	Current   bool
}

// Periods returns the links to the named periods.
func (w window) Periods() (links []periodLink) {
	for _, p := range namedPeriods {
		other := w
		other.seconds, other.end = p.seconds, 0
		links = append(links, periodLink{p.name, other.url(), w.seconds == p.seconds})
	}
	return links
}

// neighbors returns the addresses of the periods before and after w, which ends at the time to. later is empty if w
// ends now.
func (w window) neighbors(to, now uint64) (earlier, later string) {
	before, after := w, w
	before.end, after.end = max(to, w.seconds+1)-w.seconds, to+w.seconds
	if after.end >= now {
		after.end = 0
	}
	if w.end == 0 {
		return before.url(), ""
	}
	return before.url(), after.url()
}
