package mutants

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Compiling a mutant takes much longer than catching it. So the mutants that change only function
// bodies share one binary, in which each changed function first tests which mutant is active.

// activeVariable is the environment variable that selects a mutant in a shared binary.
const activeVariable = "LOCALSNAP_MUTANT"

// A branch is a statement that runs the mutated body of a function instead of the original.
type branch struct {
	file   string
	offset int // in the original file, just after the function's opening brace
	text   string
}

// A sourceFile is a parsed Go file.
type sourceFile struct {
	*ast.File
	text string
}

func parse(name, text string) (sourceFile, error) {
	file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	return sourceFile{file, text}, err
}

func parseOriginal(name string) (sourceFile, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return sourceFile{}, err
	}
	return parse(name, string(text))
}

func (f sourceFile) offset(pos token.Pos) int { return int(pos - f.FileStart) }

func (f sourceFile) between(from, to token.Pos) string { return f.text[f.offset(from):f.offset(to)] }

// branches returns the branches for mutant number n. ok is false if it needs its own binary.
func branches(n int, sources map[string]string) (all []branch, ok bool) {
	for name, text := range sources {
		before, beforeErr := parseOriginal(name)
		after, afterErr := parse(name, text)
		if beforeErr != nil || afterErr != nil || len(before.Decls) != len(after.Decls) {
			return nil, false
		}
		for i, old := range before.Decls {
			if before.between(old.Pos(), old.End()) == after.between(after.Decls[i].Pos(), after.Decls[i].End()) {
				continue
			}
			from, wasFunc := old.(*ast.FuncDecl)
			to, isFunc := after.Decls[i].(*ast.FuncDecl)
			if !wasFunc || !isFunc || before.between(from.Pos(), from.Type.End()) != after.between(to.Pos(), to.Type.End()) {
				return nil, false
			}
			call, ok := after.call(to)
			if !ok {
				return nil, false
			}
			all = append(all, branch{name, before.offset(from.Body.Lbrace) + 1, fmt.Sprintf("if activeMutant == \"%d\" { %s };", n, call)})
		}
	}
	return all, true
}

// call returns statements that run a function's body as a function literal, and then return. ok is
// false if a parameter has no name by which to pass it on.
func (f sourceFile) call(fn *ast.FuncDecl) (text string, ok bool) {
	var args []string
	for _, param := range fn.Type.Params.List {
		if len(param.Names) == 0 || slices.ContainsFunc(param.Names, func(name *ast.Ident) bool { return name.Name == "_" }) {
			return "", false
		}
		for _, name := range param.Names {
			args = append(args, name.Name)
		}
		if _, variadic := param.Type.(*ast.Ellipsis); variadic {
			args[len(args)-1] += "..."
		}
	}
	text = fmt.Sprintf("func%s(%s)", f.between(fn.Type.Params.Pos(), fn.End()), strings.Join(args, ", "))
	if fn.Type.Results == nil {
		return text + "; return", true
	}
	return "return " + text, true
}

// withBranches returns the content of the files of a shared binary that differ from the originals.
func withBranches(all []branch) (map[string]string, error) {
	sources := make(map[string]string)
	for _, b := range slices.SortedStableFunc(slices.Values(all), func(a, b branch) int { return b.offset - a.offset }) {
		if _, changed := sources[b.file]; !changed {
			original, err := parseOriginal(b.file)
			if err != nil {
				return nil, err
			}
			sources[b.file] = original.text
			sources[filepath.Join(filepath.Dir(b.file), "active_mutant.go")] = fmt.Sprintf(
				"package %s\n\nimport \"os\"\n\nvar activeMutant = os.Getenv(%q)\n", original.Name.Name, activeVariable)
		}
		sources[b.file] = sources[b.file][:b.offset] + b.text + sources[b.file][b.offset:]
	}
	return sources, nil
}
