package page

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// visible returns the rows of b that are not folded away.
func visible(b *branch) string {
	text := b.ID
	if b.Snapshot != nil {
		text = "@" + b.Snapshot.Name
	}
	if len(b.Children) > 0 && !b.Open {
		return fmt.Sprintf("%s+%d", text, b.Clones)
	}
	for _, child := range b.Children {
		text += " " + visible(child)
	}
	return text
}

func TestLineageFolds(t *testing.T) {
	t.Parallel()
	repeat := func(n int, format string) (clones []string) {
		for i := range n {
			clones = append(clones, strings.NewReplacer("#", fmt.Sprint(i), "^", fmt.Sprint(i+1)).Replace(format))
		}
		return clones
	}
	for _, c := range []struct {
		file    string
		clones  []string // "PARENT@SNAPSHOT CLONE"
		earlier int
		want    string
	}{
		{"/0", []string{"/0@s /a", "/a@ /b", "/0@s /c"}, 0, "/0 @s /a @ /b /c"},
		{"/0", []string{"/0@s /c10", "/0@s /c9"}, 0, "/0 @s /c9 /c10"},
		{"/0", append(repeat(20, "/0@new /c#"), "/0@old /a"), 0, "/0 @new+20 @old /a"},
		{"/0", repeat(20, "/0@s# /c#"), 0, "/0+20"},
		{"/0", repeat(20, "/#@s /^"), 0, "/0 @s /1 @s /2 @s /3 @s /4+16"},
		{"/20", repeat(20, "/#@s /^"), 18, "/18 @s /19 @s /20"},
	} {
		family := []client.Relative{{FileInfo: client.FileInfo{File: "/0"}}}
		for _, clone := range c.clones {
			parent, file, _ := strings.Cut(clone, " ")
			volume, name, _ := strings.Cut(parent, "@")
			family = append(family, client.Relative{FileInfo: client.FileInfo{File: file}, Parent: &client.Snapshot{File: volume, Name: name}})
		}
		l := newLineage(c.file, client.FamilyReply{Family: family})
		if got := visible(cmp.Or(l.Root, &branch{})); got != c.want || len(l.Earlier) != c.earlier {
			t.Errorf("%s with %q shows %q after %d ancestors, want %q after %d", c.file, c.clones, got, len(l.Earlier), c.want, c.earlier)
		}
	}
}
