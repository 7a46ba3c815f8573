package main

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A shell expands an unset variable to nothing. If an empty value counted as omitted, a command would fall back to its
// default: another cluster, all volumes, or no encryption. So the parser refuses empty values, for all commands at once.

// The struct tags that adjust the check for one flag or argument.
const (
	tagMayBeEmpty = "mayBeEmpty" // the empty string is a value of its own
	tagAtName     = "atName"     // the string can be VOLUME@NAME, whose NAME must not be empty either
)

// emptyHelp describes refuseEmptyValues.
const emptyHelp = "An empty argument or flag value is an error, and so is a name that ends in @. An empty environment variable counts as unset."

var errEmptyValue = errors.New("the value is empty, so nothing was done: give one, or omit it")

// refuseEmptyValues makes all flags and arguments refuse an empty string, and ignore an empty environment variable.
func refuseEmptyValues(k *kong.Kong) error {
	return kong.Visit(k.Model, func(node kong.Visitable, next kong.Next) error {
		value, isValue := node.(*kong.Value)
		if !isValue {
			return next(nil)
		}

		isUnset := func(name string) bool { return os.Getenv(name) == "" }
		value.Tag.Envs = slices.DeleteFunc(slices.Clone(value.Tag.Envs), isUnset)

		if !value.IsBool() && !value.Tag.Has(tagMayBeEmpty) { // the parser itself refuses an empty bool
			value.Mapper = nonEmptyMapper{value.Mapper}
		}
		return next(nil)
	})
}

// A nonEmptyMapper checks the texts of a value before it decodes them.
type nonEmptyMapper struct{ kong.Mapper }

func (m nonEmptyMapper) Decode(ctx *kong.DecodeContext, target reflect.Value) error {
	for _, text := range nextTexts(ctx) {
		if text == "" {
			return errEmptyValue
		}
		if ctx.Value.Tag.Has(tagAtName) && chunk.OmitsSnapshot(text) {
			return fmt.Errorf("%q has no name after its @, so nothing was done: give one, or omit the @", text)
		}
	}
	return m.Mapper.Decode(ctx, target)
}

// nextTexts returns the texts that the parser is about to decode into a value, including each item of a list.
func nextTexts(ctx *kong.DecodeContext) (texts []string) {
	isList, isFlag := ctx.Value.IsSlice(), ctx.Value.Flag != nil
	for _, token := range ctx.Scan.PeekAll() {
		if !token.IsValue() {
			break
		}

		texts = append(texts, token.String())
		if isFlag || !isList { // only a list of arguments takes several words
			break
		}
	}

	if isFlag && isList && len(texts) > 0 {
		texts = append(texts, kong.SplitEscaped(texts[0], ctx.Value.Tag.Sep)...)
	}
	return texts
}
