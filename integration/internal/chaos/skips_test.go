package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// This file reads from the source of each test which flags and tiers make it skip. It ignores conditions that depend
// on the machine, because package testneed makes those fail in CI.

// A sourceTest is a test function.
type sourceTest struct {
	pkg, name string
	skips     []ast.Expr        // the conditions under which it or one of its subtests skips
	flags     map[string]string // the names of the package's flags, by the expressions that read them
}

func (s sourceTest) runsWith(c command) bool {
	skips := func(condition ast.Expr) bool {
		holds, _ := s.evaluate(condition, c)
		return holds
	}
	return c.selects(s.pkg, s.name) && !slices.ContainsFunc(s.skips, skips)
}

// evaluate returns the value of a condition, without its operands that depend on no flag. known is false if no
// operand remains. A flag is taken to be zero unless the command has it.
func (s sourceTest) evaluate(condition ast.Expr, c command) (holds, known bool) {
	text := types.ExprString(condition)
	if flag, found := s.flags[text]; found {
		return c.has(flag), true
	}
	switch text {
	case "tier.Quick()":
		return c.tier() == "quick", true
	case "tier.Short()":
		return c.tier() == "quick" || c.has("short"), true
	case belowLongTier.Name:
		return c.tier() != "long", true
	}

	switch e := condition.(type) {
	case *ast.ParenExpr:
		return s.evaluate(e.X, c)
	case *ast.UnaryExpr:
		holds, known = s.evaluate(e.X, c)
		return known && !holds, known
	case *ast.BinaryExpr:
		x, xKnown := s.evaluate(e.X, c)
		y, yKnown := s.evaluate(e.Y, c)
		withZero := xKnown && slices.Contains([]string{`""`, "0"}, types.ExprString(e.Y))
		switch {
		case e.Op == token.LAND && xKnown && yKnown:
			return x && y, true
		case e.Op == token.LAND, e.Op == token.LOR:
			return x || y, xKnown || yKnown
		case e.Op == token.EQL && withZero:
			return !x, true
		case e.Op == token.NEQ && withZero:
			return x, true
		}
	}
	return false, false
}

// readTests returns the tests of all packages below dir.
func readTests(t *testing.T, dir string) (tests []sourceTest) {
	packages := make(map[string]*sourcePackage)
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && path != dir && isForeign(path) {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}

		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		pkg, err := filepath.Rel(dir, filepath.Dir(path))
		if packages[pkg] == nil {
			packages[pkg] = newSourcePackage()
		}
		packages[pkg].add(file)
		return err
	}))

	for pkg, p := range packages {
		for _, name := range p.tests {
			tests = append(tests, sourceTest{pkg: pkg, name: name, skips: p.skips(name, make(map[string]bool)), flags: p.flags})
		}
	}
	return tests
}

// isForeign reports whether a directory is no part of the module. The tests of other modules are programs that this
// module's tests build and run.
func isForeign(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil || slices.Contains([]string{"testdata", ".git"}, filepath.Base(dir))
}

// A sourcePackage holds the declarations of a package's test files.
type sourcePackage struct {
	tests     []string
	functions map[string]*ast.FuncDecl // without methods
	flags     map[string]string        // see sourceTest
}

// These are the conditions under which functions of other packages skip.
var (
	withoutMutants = &ast.UnaryExpr{Op: token.NOT, X: ast.NewIdent("-mutants")} // mutants.Hunt.Catch then compiles nothing
	inQuickTier    = ast.NewIdent("tier.Quick()")
	belowLongTier  = ast.NewIdent("below the long tier")
)

func newSourcePackage() *sourcePackage {
	return &sourcePackage{
		functions: make(map[string]*ast.FuncDecl),
		flags:     map[string]string{"testing.Short()": "short", "race.Enabled": "race", "-mutants": "mutants"},
	}
}

var (
	testName       = regexp.MustCompile(`^(Test|Fuzz)`)
	flagDefinition = regexp.MustCompile(`^flag\.\w+\("([^"]+)"`)
	skipCall       = regexp.MustCompile(`^\w+\.Skip(f|Now)?$`)
)

func (p *sourcePackage) add(file *ast.File) {
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.FuncDecl:
			name := n.Name.Name
			if n.Recv != nil {
				return false
			}
			p.functions[name] = n
			if testName.MatchString(name) && name != "TestMain" {
				p.tests = append(p.tests, name)
			}
			return false
		case *ast.ValueSpec:
			for i, value := range n.Values {
				if match := flagDefinition.FindStringSubmatch(types.ExprString(value)); match != nil {
					p.flags["*"+n.Names[i].Name] = match[1]
				}
			}
		}
		return true
	})
}

// skips returns the conditions under which a function, or one that it calls, skips. It omits the functions in seen.
func (p *sourcePackage) skips(name string, seen map[string]bool) (conditions []ast.Expr) {
	function := p.functions[name]
	if function == nil || seen[name] {
		return nil
	}
	seen[name] = true

	ast.Inspect(function, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.IfStmt:
			if slices.ContainsFunc(n.Body.List, isSkip) {
				conditions = append(conditions, n.Cond)
			}
		case *ast.CallExpr:
			called := types.ExprString(n.Fun)
			switch {
			case strings.HasSuffix(called, ".Catch"):
				conditions = append(conditions, withoutMutants)
			case called == "tier.Full", strings.HasPrefix(called, "testneed."):
				conditions = append(conditions, inQuickTier)
			case called == "tier.Long":
				conditions = append(conditions, belowLongTier)
			}
			conditions = append(conditions, p.skips(called, seen)...)
		}
		return true
	})
	return conditions
}

func isSkip(statement ast.Stmt) bool {
	expression, ok := statement.(*ast.ExprStmt)
	if !ok {
		return false
	}
	call, ok := expression.X.(*ast.CallExpr)
	return ok && skipCall.MatchString(types.ExprString(call.Fun))
}
