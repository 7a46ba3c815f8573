package page

import (
	"cmp"
	"slices"
	"strings"
)

// by returns the ascending order of a key that is not a text.
func by[T any, K int | uint64](key func(T) K) func(a, b T) int {
	return func(a, b T) int { return cmp.Compare(key(a), key(b)) }
}

// byName returns the natural order of a text.
func byName[T any](name func(T) string) func(a, b T) int {
	return func(a, b T) int { return compareNames(name(a), name(b)) }
}

// sortedNames returns a copy of some names in their natural order.
func sortedNames(names []string) []string {
	return slices.SortedFunc(slices.Values(names), compareNames)
}

// compareNames defines the natural order, in which old-2 precedes old-10. A slash precedes all other characters, so that
// the entries of a directory stay together.
func compareNames(a, b string) int {
	for x, y := a, b; x != "" || y != ""; {
		var partOfA, partOfB string
		partOfA, x = cutPart(x)
		partOfB, y = cutPart(y)
		if order := compareParts(partOfA, partOfB); order != 0 {
			return order
		}
	}
	return strings.Compare(a, b) // they differ at most in leading zeros
}

// cutPart cuts a number or a single byte from the beginning of a text.
func cutPart(text string) (part, rest string) {
	end := 0
	for isNumber(text[end:]) {
		end++
	}
	end = min(max(end, 1), len(text))
	return text[:end], text[end:]
}

// isNumber reports whether a text begins with a digit.
func isNumber(text string) bool { return text != "" && '0' <= text[0] && text[0] <= '9' }

// compareParts compares two results of cutPart. It does not parse numbers, because they may have any length.
func compareParts(a, b string) int {
	switch {
	case isNumber(a) && isNumber(b):
		a, b = strings.TrimLeft(a, "0"), strings.TrimLeft(b, "0")
		return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	case a == b:
		return 0
	case a == "/" && b != "":
		return -1
	case b == "/" && a != "":
		return 1
	}
	return strings.Compare(a, b)
}
