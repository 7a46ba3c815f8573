package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	// userFacing matches the packages whose messages count things for users. The others count in reports of bugs and corruption.
	userFacing = regexp.MustCompile(`^(api|cmd|cluster|fsm)`)
	// countedNoun matches the text after a number if it begins with a plural, or with an adjective and a plural.
	countedNoun = regexp.MustCompile(`^ (more |other |new |running |readable |corrupt |unrepaired |scheduled |metadata |free )*(` +
		`attachments|attempts|backups|blocks|chunks|chunkservers|clones|copysets|days|disks|drives|entries|events|findings|inodes|lines|machines|` +
		`nodes|pieces|pools|primaries|readers|records|replicas|roles|servers|snapshots|times|tokens|volumes|voters)\b`)
	// neverOne matches the messages that state a limit, or that occur only if a count is not 1.
	neverOne = regexp.MustCompile(`which is the limit|the limit is|at most|must be|more than|the server (returned|lists)|matches %d|there are %d \w+: revoke`)
	// allCopysets matches the text before the number of all copysets of a pool, which is large.
	allCopysets = regexp.MustCompile(`%d of $`)
	// ownUnit matches a number that is formatted with a unit of size.
	ownUnit = regexp.MustCompile(`%[0-9.]*f ?[KMGT]i?B`)
)

// Messages format a count and its noun with english.Plural, so that none reads "1 volumes", and a size with bytesize.
func TestCountsAndSizesInMessages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, pkg := range packageDirs(t) {
		names, err := filepath.Glob(filepath.Join("../..", pkg, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		names = slices.DeleteFunc(names, func(name string) bool {
			return !userFacing.MatchString(pkg) || strings.HasSuffix(name, "_test.go") || name == "../../fsm/check.go"
		})
		for _, name := range names {
			files := token.NewFileSet()
			file, err := parser.ParseFile(files, name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for node := range ast.Preorder(file) {
				if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING && misworded(literal) {
					t.Errorf("%v: use english.Plural or bytesize in %s", files.Position(node.Pos()), types.ExprString(literal))
				}
			}
		}
	}
}

func misworded(literal *ast.BasicLit) bool {
	text, _ := strconv.Unquote(literal.Value)
	for i := range len(text) {
		after, isNumber := strings.CutPrefix(text[i:], "%d")
		if !isNumber || neverOne.MatchString(text) || allCopysets.MatchString(text[:i]) && strings.HasPrefix(after, " copysets") {
			continue
		}
		if countedNoun.MatchString(after) {
			return true
		}
	}
	return ownUnit.MatchString(text)
}
