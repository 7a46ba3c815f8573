package main

import (
	"reflect"

	"github.com/alecthomas/kong"
)

// checkNonEmpty rejects an empty value for an argument or flag with the tag "nonempty". That tag marks the values
// whose absence widens what a command deletes or overwrites. An unset variable in a script must not do that.
func checkNonEmpty(k *kong.Context) error {
	for _, given := range k.Path {
		value := given.Positional
		if given.Flag != nil {
			value = given.Flag.Value
		}
		if value != nil && value.Tag.Has("nonempty") && isEmpty(k.Value(given)) {
			return usage(commandPath(k.Selected()), value.ShortSummary()+" is empty, so nothing was done: give it a value")
		}
	}
	return nil
}

func isEmpty(v reflect.Value) bool { return v.IsZero() || v.Kind() == reflect.Slice && v.Len() == 0 }
