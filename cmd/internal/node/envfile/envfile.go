// Package envfile parses configuration files that consist of variables.
package envfile

import "strings"

// Cut parses one line of NAME=VALUE, for files that systemd does not read. The value may be in quotes.
func Cut(line string) (name, value string, ok bool) {
	name, value, ok = strings.Cut(line, "=")
	value = strings.TrimSpace(value)
	if n := len(value); n >= 2 && value[0] == value[n-1] && strings.ContainsAny(value[:1], `"'`) {
		value = value[1 : n-1]
	}
	return strings.TrimSpace(name), value, ok
}
