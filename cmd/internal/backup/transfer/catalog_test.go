package transfer

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A catalog that is too large loses only the entries of the largest owner, whose backups then count as uncataloged.
func TestCatalogFits(t *testing.T) {
	t.Parallel()
	c := &catalog{Directory: "/", User: root, Time: micros(math.MaxUint64), Volumes: []volumeEntry{{Path: "/a", Owner: "ann"}, {Path: "/b", Owner: "bob"}}}
	for i := range 100 {
		c.Directories = append(c.Directories, directoryEntry{Path: fmt.Sprint("/", strings.Repeat("<", 200), i), Owner: "bob"})
	}
	if _, omitted := c.fit(30_000); len(omitted) > 0 {
		t.Errorf("a catalog within the limit omits %v", omitted)
	}
	fitted, omitted := c.fit(10_000)
	text, err := encode(fitted)
	read := new(catalog)
	if err == nil {
		err = json.Unmarshal(text, read)
	}
	if err != nil || len(text) > 10_000 || !slices.Equal(omitted, []string{"bob"}) || len(read.Volumes) != 1 {
		t.Fatalf("fit = %s, %v; error: %v", text, omitted, err)
	}
	merged := mergeCatalogs([]*catalog{read})
	if merged.outlived(backup.Backup{Volume: "/b", User: "bob"}) || !merged.outlived(backup.Backup{Volume: "/deleted", User: "ann"}) {
		t.Error("the catalog must count only ann's missing volumes as deleted")
	}
}

func TestCatalogOfEmptyEntries(t *testing.T) {
	t.Parallel()
	empty := "[" + strings.Repeat("{},", 1000) + "{}]"
	for _, format := range []string{`{"Volumes": %s}`, `{"Directories": %s}`, `{"Pools": %s}`, `{"Quotas": %s}`, `{"Volumes": [{"Bases": %s}]}`} {
		if err := json.Unmarshal(fmt.Appendf(nil, format, empty), new(catalog)); err == nil {
			t.Errorf("%s was parsed", fmt.Sprintf(format, "[{},{},...]"))
		}
	}
}
