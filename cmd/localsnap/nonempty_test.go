package main

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
)

func fullParser(t *testing.T) *kong.Kong {
	t.Helper()
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	return parser
}

// traceError returns the parser's error for the words of a command line. It neither validates nor runs the command.
func traceError(parser *kong.Kong, words ...[]string) error {
	traced, err := kong.Trace(parser, slices.Concat(words...))
	return errors.Join(err, traced.Error)
}

// wordsOf returns the words that select a command.
func wordsOf(command *kong.Node) []string { return strings.Fields(commandPath(command))[1:] }

// validArguments returns a valid word for each of the arguments.
func validArguments(t *testing.T, arguments []*kong.Positional) (words []string) {
	t.Helper()
	samples := []string{"/v@s", "1", "1d", "127.0.0.1", "127.0.0.1:1", "s=127.0.0.1:1", "m1:1", uuid.NewString()}
	for _, argument := range arguments {
		fits := func(sample string) bool {
			return argument.Parse(kong.Scan(sample), reflect.New(argument.Target.Type()).Elem()) == nil
		}
		i := slices.IndexFunc(samples, fits)
		if i < 0 {
			t.Fatalf("no sample fits %s", argument.Summary())
		}
		words = append(words, samples[i])
	}
	return words
}

// Each flag and argument of each command refuses the empty string, apart from those that this test lists.
func TestEachEmptyValueIsRefused(t *testing.T) {
	t.Parallel()
	parser := fullParser(t)
	commands := parser.Model.Leaves(false)

	var exempt []string
	values := 0
	for _, command := range commands {
		check := func(value *kong.Value, forms ...[]string) {
			values++
			name := strings.Join(wordsOf(command), " ") + ": " + value.Name
			for _, form := range forms {
				switch err := traceError(parser, wordsOf(command), form); {
				case err == nil:
					exempt = append(exempt, name)
				case !errors.Is(err, errEmptyValue) && !value.IsBool():
					t.Errorf("%s: %q: %v", name, form, err)
				}
			}
		}

		for _, flag := range slices.Concat(command.AllFlags(false)...) {
			if command.Passthrough { // its flags are arguments
				break
			}

			forms := [][]string{{"--" + flag.Name + "="}}
			if !flag.IsBool() {
				forms = append(forms, []string{"--" + flag.Name, ""})
			}
			if flag.IsSlice() && flag.Tag.Sep == ',' {
				forms = append(forms, []string{"--" + flag.Name, ","})
			}
			check(flag.Value, forms...)
		}

		for i, argument := range command.Positional {
			forms := [][]string{append(validArguments(t, command.Positional[:i]), "")}
			if argument.IsSlice() {
				forms = append(forms, append(validArguments(t, command.Positional[:i+1]), ""))
			}
			check(argument, forms...)
		}
	}

	want := []string{
		"chunkserver serve: zone", "node pod: zone", "node serve: zone", // the operator passes a node's label, which may be missing
		"complete: words", "run: command", "run: local-dir",
	}
	slices.Sort(want)
	slices.Sort(exempt)
	if diff := cmp.Diff(want, slices.Compact(exempt)); diff != "" {
		t.Errorf("values that may be empty (-want +got):\n%s", diff)
	}
	t.Logf("%d flags and arguments of %d commands", values, len(commands))
}

// Each argument whose help offers the form VOLUME@NAME refuses a trailing @.
func TestEachTrailingAtIsRefused(t *testing.T) {
	t.Parallel()
	parser := fullParser(t)

	arguments := 0
	for _, command := range parser.Model.Leaves(false) {
		for i, argument := range command.Positional {
			_, isSource := reflect.TypeAssert[*source](argument.Target.Addr())
			offersName := isSource || strings.Contains(argument.Help, "VOLUME@") || strings.Contains(argument.Help, "GROUP@")
			takesMountPoint := command.Name == "detach" // it finds no disk by such a name
			if !offersName || takesMountPoint {
				continue
			}

			arguments++
			before := slices.Concat(wordsOf(command), validArguments(t, command.Positional[:i]))
			if err := traceError(parser, before, []string{"/db@monday"}); err != nil {
				t.Errorf("%q refuses a name: %v", before, err)
			}
			if err := traceError(parser, before, []string{"/db@"}); err == nil {
				t.Errorf("%q accepts /db@", before)
			}
		}
	}
	t.Logf("%d arguments", arguments)
}

// Each flag has its default if its variable is empty.
func TestEachEmptyVariableIsUnset(t *testing.T) {
	defaults := func() map[string]any {
		values := make(map[string]any)
		for _, command := range fullParser(t).Model.Leaves(false) {
			for _, flag := range slices.Concat(command.AllFlags(false)...) {
				if err := flag.Reset(); err != nil {
					t.Errorf("%s: %v", commandPath(command), err)
				}
				values[commandPath(command)+" --"+flag.Name] = flag.Target.Interface()
			}
		}
		return values
	}
	want := defaults()

	variables := make(map[string]bool)
	for _, command := range fullParser(t).Model.Leaves(false) {
		for _, flag := range slices.Concat(command.AllFlags(false)...) {
			for _, name := range flag.Envs {
				variables[name] = true
				t.Setenv(name, "")
			}
		}
	}

	for name, got := range defaults() {
		if !reflect.DeepEqual(got, want[name]) {
			t.Errorf("%s is %#v, want %#v", name, got, want[name])
		}
	}
	if !variables["LOCALSNAP_SERVERS"] {
		t.Errorf("the test has found only %v", variables)
	}
	t.Logf("%d variables", len(variables))
}

func TestZeroAndFalseAreValues(t *testing.T) {
	t.Parallel()
	line := strings.Fields("volume list --limit 0 --timeout=0s --recursive=false --servers 127.0.0.1:1,")
	if err := traceError(fullParser(t), line); err != nil {
		t.Error(err)
	}
}
