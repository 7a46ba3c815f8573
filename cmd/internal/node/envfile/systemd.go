package envfile

import (
	"fmt"
	"regexp"
	"strings"
)

// File is the content of a unit's EnvironmentFile.
type File struct {
	Variables map[string]Variable // by name; the last assignment wins
	Warnings  []string            // each names the file and the line, and quotes no value
}

// Variable is one assignment.
type Variable struct {
	Value      string
	Line       int // on which it begins
	Start, End int // its bytes in the file, without the final line break
}

var validName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// Parse reads text by the rules of systemd.exec(5). Like systemd, it skips the lines that assign nothing.
// path is only for the warnings.
func Parse(path, text string) File {
	f := File{Variables: make(map[string]Variable)}
	s := &scanner{text: text, line: 1}
	for s.skip(blank + lineBreak); s.more(); s.skip(blank + lineBreak) {
		v := Variable{Line: s.line, Start: s.at}
		warn := func(fault string) {
			f.Warnings = append(f.Warnings, fmt.Sprintf("%s, line %d: %s", path, v.Line, fault))
		}
		if s.accept("#;") {
			s.until(lineBreak)
			continue
		}
		name := strings.TrimRight(s.until("="+lineBreak), blank)
		assigns := s.accept("=")
		v.Value = s.value()
		v.End = s.at
		if s.unclosed {
			warn("a quote is not closed, so the value takes the rest of the file")
		}
		if !assigns || !validName.MatchString(name) {
			warn("the line is ignored, because it is not NAME=VALUE")
			continue
		}
		if earlier, repeated := f.Variables[name]; repeated {
			warn(fmt.Sprintf("%s is set again, so line %d has no effect", name, earlier.Line))
		}
		f.Variables[name] = v
	}
	return f
}

// Words splits the value as systemd does for $NAME in a command line.
func (v Variable) Words() (words []string) {
	s := &scanner{text: v.Value}
	for s.skip(blank + lineBreak); s.more(); s.skip(blank + lineBreak) {
		words = append(words, s.word())
	}
	return words
}

const (
	blank     = " \t"
	lineBreak = "\r\n"
)

type scanner struct {
	text     string
	at, line int
	unclosed bool // the text has ended within quotes
}

func (s *scanner) more() bool { return s.at < len(s.text) }

// sees reports whether the next byte is in set.
func (s *scanner) sees(set string) bool { return s.more() && strings.IndexByte(set, s.text[s.at]) >= 0 }

// next consumes one byte. At the end of the text, it returns "".
func (s *scanner) next() string {
	if !s.more() {
		return ""
	}
	if s.sees("\n") {
		s.line++
	}
	s.at++
	return s.text[s.at-1 : s.at]
}

// accept consumes the next byte if that is in set.
func (s *scanner) accept(set string) bool { return s.sees(set) && s.next() != "" }

func (s *scanner) skip(set string) {
	for s.sees(set) {
		s.next()
	}
}

// until consumes and returns the bytes before the first one that is in set.
func (s *scanner) until(set string) string {
	start := s.at
	for s.more() && !s.sees(set) {
		s.next()
	}
	return s.text[start:s.at]
}

// value consumes any quoted parts, and then the rest of the line, in which quotes are ordinary characters.
func (s *scanner) value() string {
	var value strings.Builder
	for s.skip(blank); s.sees(`'"`); s.skip(blank) {
		quote := s.next()
		if quote == "'" {
			value.WriteString(s.until(quote))
		} else {
			value.WriteString(s.doubleQuoted())
		}
		s.unclosed = !s.accept(quote)
	}
	for {
		part := s.until(`\` + lineBreak)
		if !s.accept(`\`) {
			return value.String() + strings.TrimRight(part, blank)
		}
		value.WriteString(part)
		if !s.accept(lineBreak) { // which continues the line
			value.WriteString(s.next())
		}
	}
}

// doubleQuoted consumes the text before the closing quote.
func (s *scanner) doubleQuoted() string {
	var text strings.Builder
	for {
		text.WriteString(s.until(`"\`))
		switch {
		case !s.accept(`\`):
			return text.String()
		case s.accept("\n"):
		case s.sees("\"\\`$"):
			text.WriteString(s.next())
		default:
			text.WriteString(`\`)
		}
	}
}

// word consumes one word of a command line, and returns it without its quotes and escapes.
func (s *scanner) word() string {
	var word strings.Builder
	for quote := ""; s.more() && (quote != "" || !s.sees(blank+lineBreak)); {
		switch {
		case s.accept(quote):
			quote = ""
		case quote == "" && s.sees(`'"`):
			quote = s.next()
		default:
			s.accept(`\`)
			word.WriteString(s.next())
		}
	}
	return word.String()
}
