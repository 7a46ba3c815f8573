package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// A sourceFile is a Go file before any mutation.
type sourceFile struct{ name, pkg, text string }

func (f *sourceFile) dir() string { return filepath.Dir(f.name) }

// A mutant applies an operator to one statement or condition.
type mutant struct {
	file     *sourceFile
	line     int
	from, to int // byte offsets in the file
	operator operator

	number int // activates it in a test binary
	passed int // affected tests that have passed with it
	caught bool
}

func (m *mutant) code() string { return m.file.text[m.from:m.to] }

func (m *mutant) String() string {
	firstLine, _, _ := strings.Cut(m.code(), "\n")
	return fmt.Sprintf("%s:%d: %s: %s", m.file.name, m.line, m.operator.name, firstLine)
}

// exempt matches code whose mutants would tell little: error checks, log lines, and locks, which are the race detector's
// job. It also matches a panic, without which a function may not compile.
var exempt = regexp.MustCompile(`^(err != nil$|panic\(|(defer )?[\w.]+\.R?(Lock|Unlock)\(\)$|[\w.]*[lL]og\.(Debug|Info|Warn|Error)\()`)

// mutantsOf returns all mutants of a file, by line number.
func mutantsOf(name string) (map[int]line, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	f := finder{positions: token.NewFileSet(), lines: make(map[int]line)}
	syntax, err := parser.ParseFile(f.positions, name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	f.file = &sourceFile{name: name, pkg: syntax.Name.Name, text: string(text)}
	ast.Inspect(syntax, f.visit)
	return f.lines, nil
}

// A finder collects the mutants of one file.
type finder struct {
	file      *sourceFile
	positions *token.FileSet
	lines     map[int]line
}

func (f *finder) visit(node ast.Node) bool {
	switch n := node.(type) {
	case *ast.GenDecl:
		return n.Tok != token.CONST // a constant cannot depend on the active mutant
	case *ast.BlockStmt:
		f.addOmissions(n.List)
	case *ast.CaseClause:
		f.addOmissions(n.Body)
	case *ast.CommClause:
		f.addOmissions(n.Body)
	case *ast.IfStmt:
		f.add(n.Cond, forceTrue, forceFalse)
	case *ast.BinaryExpr:
		f.addOperands(n)
	}
	return true
}

func (f *finder) addOperands(e *ast.BinaryExpr) {
	switch e.Op {
	case token.LAND:
		f.add(e.X, forceTrue)
		f.add(e.Y, forceTrue)
	case token.LOR:
		f.add(e.X, forceFalse)
		f.add(e.Y, forceFalse)
	case token.EQL, token.NEQ, token.LSS, token.LEQ, token.GTR, token.GEQ:
		f.add(e, forceTrue, forceFalse)
	}
}

func (f *finder) addOmissions(statements []ast.Stmt) {
	for _, s := range statements {
		if canOmit(s) {
			f.add(s, omit)
		}
	}
}

// canOmit reports whether a statement has an effect, and its function compiles without it.
func canOmit(statement ast.Stmt) bool {
	switch s := statement.(type) {
	case *ast.ExprStmt, *ast.IncDecStmt, *ast.SendStmt, *ast.DeferStmt, *ast.GoStmt:
		return true
	case *ast.AssignStmt:
		return s.Tok != token.DEFINE
	case *ast.BranchStmt:
		return s.Tok == token.BREAK || s.Tok == token.CONTINUE
	case *ast.IfStmt:
		return s.Init != nil && s.Else == nil // a call with its error check
	}
	return false
}

func (f *finder) add(node ast.Node, operators ...operator) {
	from, to := f.positions.Position(node.Pos()), f.positions.Position(node.End())
	for _, op := range operators {
		m := &mutant{file: f.file, line: from.Line, from: from.Offset, to: to.Offset, operator: op}
		if !exempt.MatchString(m.code()) {
			f.lines[m.line] = append(f.lines[m.line], m)
		}
	}
}
