package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The first clause of an if or switch may declare variables, or assign a value for the statement
// to check. Any other effect is easy to miss there, and needs its own statement.
func TestConditionsHideNoEffects(t *testing.T) {
	t.Parallel()
	for _, pkg := range packageDirs(t) {
		names, err := filepath.Glob(filepath.Join("../..", pkg, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			files := token.NewFileSet()
			file, err := parser.ParseFile(files, name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for node := range ast.Preorder(file) {
				if hidesEffect(node) {
					t.Errorf("%v: move the first clause into a statement of its own", files.Position(node.Pos()))
				}
			}
		}
	}
}

func hidesEffect(node ast.Node) bool {
	var first ast.Stmt
	var condition ast.Node
	switch s := node.(type) {
	case *ast.IfStmt:
		first, condition = s.Init, s.Cond
	case *ast.SwitchStmt:
		first, condition = s.Init, s.Body
		if s.Tag != nil {
			condition = s.Tag
		}
	}
	assign, ok := first.(*ast.AssignStmt)
	if !ok {
		return first != nil
	}
	if assign.Tok != token.ASSIGN {
		return assign.Tok != token.DEFINE
	}
	if call, ok := assign.Rhs[0].(*ast.CallExpr); ok && types.ExprString(call.Fun) == "append" {
		return true
	}
	return !slices.ContainsFunc(assign.Lhs, func(target ast.Expr) bool { return mentions(condition, target) })
}

// mentions reports whether target occurs within node.
func mentions(node ast.Node, target ast.Expr) bool {
	for part := range ast.Preorder(node) {
		if e, ok := part.(ast.Expr); ok && types.ExprString(e) == types.ExprString(target) {
			return true
		}
	}
	return false
}

// An operator can search the logs for errors only if they all have the same key.
func TestLogsUseOneKeyForErrors(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	otherKey := regexp.MustCompile(`\.(Debug|Info|Warn|Error)\(.*"(error|because|reason|cause)", (err|cause)\b`)
	for _, pkg := range packageDirs(t) {
		names, _ := filepath.Glob(filepath.Join("../..", pkg, "*.go")) // the pattern is valid
		for _, name := range names {
			text, err := os.ReadFile(name)
			if call := otherKey.Find(text); err != nil || call != nil {
				t.Errorf("%s: use the key err in %s: %v", name, call, err)
			}
		}
	}
}

// packageDirs returns the directories of the product's packages, relative to the module.
func packageDirs(t *testing.T) (dirs []string) {
	for _, pkg := range listPackages(t) {
		dirs = append(dirs, strings.TrimPrefix(pkg.ImportPath, "github.com/localsnap/localsnap/"))
	}
	return dirs
}
