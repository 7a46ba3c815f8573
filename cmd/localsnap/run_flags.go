package main

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// A percentage is the value of a flag such as --fresh-at 80%.
type percentage int

func (p *percentage) UnmarshalText(text []byte) error {
	number, err := strconv.Atoi(strings.TrimSuffix(string(text), "%"))
	if err != nil || number < 1 || number > 99 {
		return fmt.Errorf("expected a whole percentage from 1%% to 99%%, got %.32q", text)
	}
	*p = percentage(number)
	return nil
}

func looksLikeFlag(word string) bool { return strings.HasPrefix(word, "-") && word != "-" }

// likelyMistakes describes the arguments that are valid, but that the user has probably meant otherwise.
func (c *runCmd) likelyMistakes() (mistakes []string) {
	for _, guest := range c.With {
		if strings.ContainsFunc(guest, unicode.IsSpace) {
			mistakes = append(mistakes, fmt.Sprintf("--with names one user %q: separate users by commas, without spaces", guest))
		}
	}
	return mistakes
}
