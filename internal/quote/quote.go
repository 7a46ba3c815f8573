// Package quote makes untrusted names safe to print.
//
// Control and invisible characters in a name could move the cursor, reverse the text direction or
// disguise one name as another, and a shell would interpret other characters. Use [Text] for sentences,
// [Word] for a name on its own, and [Argument] for a name in a suggested command.
package quote

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Visible reports whether r is visible when printed.
func Visible(r rune) bool {
	if r <= unicode.MaxASCII { // spares the lookups for most names
		return unicode.IsPrint(r)
	}
	return unicode.IsPrint(r) && !unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

// Escape replaces each invisible character r, except newline, with as(r).
func Escape(text string, as func(rune) string) string {
	var b strings.Builder
	for _, r := range text {
		if r == '\n' || Visible(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(as(r))
		}
	}
	return b.String()
}

// Text escapes the invisible characters in text, except newlines.
func Text(text string) string {
	return Escape(text, func(r rune) string { return strings.Trim(strconv.QuoteRuneToASCII(r), "'") })
}

// Word returns name in the shell's $'...' quoting if it contains invisible characters or leading or
// trailing space, and unchanged otherwise.
func Word(name string) string {
	invisible := func(r rune) bool { return !Visible(r) }
	plain := utf8.ValidString(name) && !strings.ContainsFunc(name, invisible) && strings.TrimSpace(name) == name
	if plain {
		return name
	}
	return "$'" + Text(strings.NewReplacer(`\`, `\\`, `'`, `\'`, "\n", `\n`).Replace(name)) + "'"
}

// Argument quotes name, if necessary, so that a shell reads it as one argument.
func Argument(name string) string {
	if word := Word(name); word != name {
		return word
	}
	if name != "" && !strings.ContainsAny(name, " '\"\\$`!*?[](){}<>|&;#~^") {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
