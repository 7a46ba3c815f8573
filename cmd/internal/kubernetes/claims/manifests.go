package claims

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// A Selection chooses the volumes whose claims come back.
type Selection struct {
	Owner      string   // the driver's user. Any owner can set a label or a record, so those of others are ignored.
	Paths      []string // volumes and directories; empty for all
	Namespaces []string // empty for all
}

// A List is a Kubernetes list of PersistentVolumes. As JSON, it is the input of kubectl create.
type List struct {
	APIVersion string             `json:"apiVersion"`
	Kind       string             `json:"kind"`
	Items      []persistentVolume `json:"items"`

	Notes     []string `json:"-"` // what the operator must know or do
	Ambiguous bool     `json:"-"` // a claim is left out, because it has several volumes
}

// Manifests returns the PersistentVolumes of the selected ones among files, which may be deleted volumes.
func (s Selection) Manifests(files []client.FileInfo) List {
	list := List{APIVersion: "v1", Kind: "List", Items: []persistentVolume{}}
	byClaim := make(map[string][]client.FileInfo)
	found := make(map[string]bool) // the namespaces of those claims
	for _, f := range files {
		claim, named := claimOf(f), slices.Contains(s.Paths, f.File)
		switch {
		case f.Type != client.Volume, !s.includes(f.File):
		case named && f.User != s.Owner:
			list.note("%s belongs to %s, and not to the driver's user %s: if you trust its record, add --user %s", f.File, f.User, s.Owner, quote.Argument(f.User))
		case named && claim == reference{}:
			list.note("%s records no claim", f.File)
		case named && !s.includesNamespace(claim.Namespace):
			list.note("%s of claim %s is left out: add --namespace %s", f.File, claim, claim.Namespace)
		case f.User == s.Owner && claim != reference{} && s.includesNamespace(claim.Namespace):
			byClaim[claim.String()] = append(byClaim[claim.String()], f)
			found[claim.Namespace] = true
		}
	}
	for _, namespace := range s.Namespaces {
		if !found[namespace] {
			list.note("no selected volume had a claim in the namespace %s", quote.Word(namespace))
		}
	}
	for _, claim := range slices.Sorted(maps.Keys(byClaim)) {
		s.addClaim(&list, claim, byClaim[claim])
	}
	if len(list.Items) > 0 {
		list.notePolicy()
		list.noteBinding()
		list.noteSecrets()
	}
	return list
}

func (s Selection) includesNamespace(namespace string) bool {
	return len(s.Namespaces) == 0 || slices.Contains(s.Namespaces, namespace)
}

func (s Selection) includes(file string) bool {
	return len(s.Paths) == 0 || slices.ContainsFunc(s.Paths, func(dir string) bool { return paths.Within(file, dir) })
}

func (l *List) note(format string, args ...any) {
	l.Notes = append(l.Notes, fmt.Sprintf(format, args...))
}

// dnsName matches the names of Kubernetes objects.
var dnsName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// claimOf returns the claim of a volume, or the zero value if it has none. Before version 0.6.0, only the label named it.
func claimOf(f client.FileInfo) reference {
	claim := parseReference(f.Label)
	if r := f.PersistentVolume; r != nil {
		claim = reference{r.Namespace, r.Claim}
	}
	if !dnsName.MatchString(claim.Namespace) || !dnsName.MatchString(claim.Name) {
		return reference{}
	}
	return claim
}

// addClaim adds the PersistentVolume for a claim that some volumes name, or else notes why it cannot.
func (s Selection) addClaim(list *List, claim string, volumes []client.FileInfo) {
	named := slices.DeleteFunc(slices.Clone(volumes), func(f client.FileInfo) bool { return !slices.Contains(s.Paths, f.File) })
	if len(named) > 0 {
		volumes = named
	}
	volumes = list.omitSources(claim, volumes)
	if len(volumes) > 1 {
		list.Ambiguous = true
		list.note("claim %s has several volumes, so repeat the command with the path of the right one:", claim)
		for _, f := range volumes {
			list.note("  %s, created %s UTC%s", f.File, time.UnixMicro(int64(f.Time)).UTC().Format(time.DateTime), usedText(f))
		}
	}
	usable := len(volumes) == 1
	for _, f := range volumes {
		if obstacle := obstacleOf(f); obstacle != "" {
			usable = false
			list.note("%s of claim %s %s", f.File, claim, obstacle)
		}
	}
	if !usable {
		return
	}
	f := volumes[0]
	record, assumed := complete(f)
	if len(assumed) > 0 {
		list.note("%s of claim %s has an incomplete record, so check what was assumed: %s", f.File, claim, strings.Join(assumed, ", "))
	}
	list.Items = append(list.Items, newPersistentVolume(f, record))
}

// omitSources removes the deleted volumes that remain for their snapshots or clones, if the claim also has a live volume.
// A claim that was rolled back to a snapshot has both for as long as its new volume is a lazy clone of the old one.
func (l *List) omitSources(claim string, volumes []client.FileInfo) (rest []client.FileInfo) {
	hasLive := slices.ContainsFunc(volumes, func(f client.FileInfo) bool { return !f.Deleting && !paths.Within(f.File, client.RecycleBin) })
	for _, f := range volumes {
		if f.Deleting && hasLive {
			l.note("%s was an earlier volume of claim %s, and is left out: it is deleted, and remains only for its snapshots or clones", f.File, claim)
		} else {
			rest = append(rest, f)
		}
	}
	return rest
}

func usedText(f client.FileInfo) string {
	if f.Space == nil {
		return ""
	}
	return ", with " + bytesize.About(f.Space.Used)
}

// obstacleOf returns why pods cannot use a volume yet, with the next command, or "" if they can.
func obstacleOf(f client.FileInfo) string {
	restore := fmt.Sprintf("localsnap volume restore %s --user %s", quote.Argument(f.File), quote.Argument(f.User))
	switch {
	case paths.Within(f.File, client.RecycleBin):
		return "is deleted; first run: " + restore
	case f.Deleting:
		return "is deleted, and remains only for its snapshots or clones, which need no claim of it; to undo that deletion, first run: " + restore
	case f.Restored != nil && f.Restored.SourceDeleted:
		return "is on standby, and deleted at the source; to use it anyway, first run: localsnap backup failover --include-deleted " + quote.Argument(f.File)
	case f.Restored != nil && f.Restored.State == client.Standby && (f.Mark == "" || f.Restored.Time != 0):
		return "is on standby; first run: localsnap backup failover"
	case f.Mark == client.Restoring:
		return "is incomplete; first repeat its restore, such as: localsnap backup restore --all REPOSITORY"
	case f.Mark != "":
		return fmt.Sprintf("is incomplete; first repeat the command that was writing it: see localsnap volume show %s", quote.Argument(f.File))
	}
	return ""
}

// complete returns the record of a volume, with the chart's defaults for the settings that it lacks, and names those.
func complete(f client.FileInfo) (r client.PersistentVolume, assumed []string) {
	if f.PersistentVolume != nil {
		r = *f.PersistentVolume
	} else {
		claim := claimOf(f)
		r = client.PersistentVolume{Namespace: claim.Namespace, Claim: claim.Name, FSType: "ext4"}
		assumed = append(assumed, "volumeMode Filesystem", "fsType ext4")
	}
	if len(r.AccessModes) == 0 {
		r.AccessModes = []string{"ReadWriteOnce"}
		assumed = append(assumed, "access mode ReadWriteOnce")
	}
	if r.Name != "" { // the controller has seen the PersistentVolume
		return r, assumed
	}
	r.Name, r.StorageClass = path.Base(f.File), cmp.Or(r.StorageClass, "localsnap")
	if !strings.HasPrefix(r.Name, "pvc-") || !dnsName.MatchString(r.Name) {
		r.Name = fmt.Sprintf("localsnap-%.8x", sha256.Sum256([]byte(f.File)))
	}
	assumed = append(assumed, "storageClassName "+r.StorageClass)
	if f.Encrypted {
		r.StageSecret = r.Namespace + "/volume-key"
		r.PublishSecret = r.StageSecret
		assumed = append(assumed, "Secret "+r.StageSecret)
	}
	return r, assumed
}

// notePolicy warns that the items can change healthy PersistentVolumes. The records do not show which of them still exist.
func (l *List) notePolicy() {
	l.note("these PersistentVolumes have the reclaim policy Retain, so deleting a claim leaves its volume")
	l.note("use kubectl create: kubectl apply also changes the policy of those that still exist to Retain")
}

// noteSecrets names the Secrets that the items refer to.
func (l *List) noteSecrets() {
	secrets := make(map[string]bool)
	for _, v := range l.Items {
		for _, secret := range []reference{v.Spec.CSI.StageSecret, v.Spec.CSI.PublishSecret, v.Spec.CSI.ExpandSecret} {
			secrets[secret.String()] = true
		}
	}
	delete(secrets, "")
	if len(secrets) > 0 {
		l.note("these Secrets must exist, with the same keys as before: %s", strings.Join(slices.Sorted(maps.Keys(secrets)), ", "))
	}
}
