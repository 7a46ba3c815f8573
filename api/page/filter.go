package page

import (
	"maps"
	"net/http"
	"slices"
)

// maxChoices bounds the options of a filter. The search finds the other values.
const maxChoices = 500

// A filter limits a listing to the rows that have one value. A query parameter holds that value.
type filter struct {
	Name, Label string
	Value       string   // empty for all rows
	Options     []option // the first one selects all rows

	seen map[string]bool // the values that admits was called with
}

// addFilter adds a filter to l, and returns it. all is the label of the option for all rows.
func (l *listing) addFilter(r *http.Request, name, label, all string, options ...option) *filter {
	f := &filter{Name: name, Label: label, Value: r.FormValue(name), Options: append([]option{{"", all}}, options...), seen: make(map[string]bool)}
	l.Filters = append(l.Filters, f)
	return f
}

// admits reports whether a row with this value passes the filter.
func (f *filter) admits(value string) bool {
	f.seen[value] = true
	return f.Value == "" || f.Value == value
}

// offerSeen adds an option for the selected value, and for those of the rows that have been read.
func (f *filter) offerSeen() {
	values := slices.SortedFunc(maps.Keys(f.seen), compareNames)
	values = values[:min(len(values), maxChoices)]
	if f.Value != "" && !slices.Contains(values, f.Value) {
		values = append(values, f.Value)
	}
	for _, value := range values {
		f.Options = append(f.Options, option{value, value})
	}
}
