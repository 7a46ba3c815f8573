// Package pages reads the examples of the manual, so that tests can run them and check their sample output.
package pages

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

// An Example is an sh block of a page.
type Example struct {
	Script string
	Sample string // the output block that follows the script, if there is one
}

var fenced = regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$")

// Read returns the examples below a second-level heading of a page, or those of the whole page if
// heading is empty. It fails if there are none.
func Read(file, heading string) ([]Example, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	text := string(content)
	if heading != "" {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
	}
	var examples []Example
	var previous string
	for _, block := range fenced.FindAllStringSubmatch(text, -1) {
		language, body := block[1], block[2]
		switch {
		case language == "sh":
			examples = append(examples, Example{Script: body})
		case language == "output" && previous == "sh":
			examples[len(examples)-1].Sample = body
		}
		previous = language
	}
	if len(examples) == 0 {
		return nil, fmt.Errorf("%s has no commands below %q", file, heading)
	}
	return examples, nil
}

// Console returns the console block of a page that contains a text. Such a block needs a situation that its page does
// not create, so the test must create it.
func Console(file, text string) (string, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}

	for _, block := range fenced.FindAllStringSubmatch(string(content), -1) {
		if language, body := block[1], block[2]; language == "console" && strings.Contains(body, text) {
			return body, nil
		}
	}
	return "", fmt.Errorf("%s has no console block with %q", file, text)
}

// CheckSample compares output with the first output block after the first mention of a command on a page.
// It is for tests that run the command in their own way, because the page's block cannot run as it is.
func CheckSample(file, command, output string) error {
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	_, text, _ := strings.Cut(string(content), command)
	block := outputBlock.FindStringSubmatch(text)
	if block == nil {
		return fmt.Errorf("%s has no output block after %q", file, command)
	}
	return Example{Script: command + "\n", Sample: block[1]}.Check(output)
}

var outputBlock = regexp.MustCompile("(?ms)^```output\n(.*?)^```$")

// Join returns one example that runs all the given ones in order.
func Join(examples []Example) Example {
	var all Example
	for _, e := range examples {
		all.Script += e.Script
		all.Sample += e.Sample
	}
	return all
}

var report = regexp.MustCompile(`^(#.*\n)?localsnap (\w+ )?(list|status|doctor|verify)\b.*\n$`)

// OnlyReports reports whether the script is one command that changes nothing. A test may repeat such a
// script until the cluster has reached the state that the sample shows.
func (e Example) OnlyReports() bool { return report.MatchString(e.Script) }
