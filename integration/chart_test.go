package integration

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const chartDir = "../deploy/helm/localsnap"

// tree is a YAML mapping.
type tree = map[string]any

// chartCases cover both sides of every condition in the chart.
var chartCases = []struct {
	name, values string
	apis         apiVersions
}{
	{"defaults", "{}", nil},
	{"standby", "backup: {repository: s3://bucket/a, follow: true, encrypted: false}", nil},
	{"unencrypted", "backup: {repository: s3://bucket/a, encrypted: false}", nil},
	{"everything", `
image: registry.example/localsnap:1
imagePullSecrets: [{name: registry}]
nodes: [n1, n2]
nodeSelector: {example.com/disk: ssd, storage: true}
tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
servers: [n1, n2, n3]
storage: {directory: /mnt/my disk, args: [--cache-size=1G]}
failover: false
storageClass: {default: true, fsType: xfs}
backup: {repository: s3://bucket/a, expireDeleted: 30d, args: [--limit=50M]}
ui: {serviceType: NodePort}
kubeletDirectory: /var/lib/k0s/kubelet
fuse: true`, apiVersions{"snapshot.storage.k8s.io/v1", "groupsnapshot.storage.k8s.io/v1", "cdi.kubevirt.io/v1beta1"}},
}

// TestChart renders and lints the chart. Compiling Helm would take minutes, so it renders with
// text/template, as Helm does. compareWithHelm checks that the result is the same.
func TestChart(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, c := range chartCases {
		t.Run(c.name, func(t *testing.T) {
			objects := renderChart(t, c.values, c.apis)
			for name, o := range objects {
				for _, fault := range lint(t, o, objects) {
					t.Errorf("%s: %s", name, fault)
				}
			}
			for _, name := range []string{
				"DaemonSet/localsnap-node", "Deployment/localsnap-controller", "Deployment/localsnap-operator", "CSIDriver/localsnap.csi",
				"StorageClass/localsnap", "Service/localsnap", "PodDisruptionBudget/localsnap-storage", "PodDisruptionBudget/localsnap-controller",
			} {
				if objects[name] == nil {
					t.Errorf("%s is missing", name)
				}
			}
			if has := objects["Deployment/localsnap-runner"] != nil; has != strings.Contains(c.values, "repository:") {
				t.Errorf("there are runners: %v", has)
			}
			for _, name := range []string{"VolumeSnapshotClass/localsnap", "StorageClass/localsnap-vm", "StorageProfile/localsnap-vm"} {
				if has := objects[name] != nil; has != (c.apis != nil) {
					t.Errorf("there is a %s: %v, with the APIs %q", name, has, c.apis)
				}
			}
		})
	}
}

// The schema and the manual know every value.
func TestChartValues(t *testing.T) {
	t.Parallel()
	page := readChartFile(t, "../../../docs/reference/helm.md")
	var walk func(prefix string, values, schema tree)
	walk = func(prefix string, values, schema tree) {
		for key, value := range values {
			rule, _ := at(schema, "properties", key).(tree)
			switch {
			case rule == nil:
				t.Errorf("values.schema.json does not allow %s%s", prefix, key)
			case rule["properties"] != nil:
				walk(prefix+key+".", value.(tree), rule)
			case !strings.Contains(page, "`"+prefix+key+"`"):
				t.Errorf("docs/reference/helm.md does not describe %s%s", prefix, key)
			}
		}
	}
	walk("", decodeAll(t, readChartFile(t, "values.yaml"))[0], decodeAll(t, readChartFile(t, "values.schema.json"))[0])
}

// lint returns the faults of one object.
func lint(t *testing.T, o tree, all map[string]tree) (faults []string) {
	want := func(ok bool, format string, args ...any) {
		if !ok {
			faults = append(faults, fmt.Sprintf(format, args...))
		}
	}
	exists := func(kind, name any) bool { return all[fmt.Sprint(kind, "/", name)] != nil }
	kind, _ := o["kind"].(string)
	want(o["apiVersion"] != nil && kind != "" && at(o, "metadata", "name") != nil, "apiVersion, kind or name is missing")
	global := strings.HasPrefix(kind, "Cluster") || strings.HasSuffix(kind, "Class") || kind == "CSIDriver" || kind == "StorageProfile"
	want(global == (at(o, "metadata", "namespace") == nil), "the namespace is %v", at(o, "metadata", "namespace"))
	want(!slices.Contains([]string{"Secret", "Namespace", "PersistentVolume"}, kind), "helm uninstall would delete it")
	if kind == "StorageClass" && exists("StorageProfile", "localsnap-vm") {
		modes := at(all[fmt.Sprint("StorageProfile/", at(o, "metadata", "name"))], "spec", "claimPropertySets")
		want(modes != nil, "it has no CDI profile")
		want(strings.Contains(fmt.Sprint(modes), "ReadWriteMany") == (at(o, "parameters", "migratable") == "true"), "its CDI profile has the modes %v", modes)
	}
	if role, ok := o["roleRef"].(tree); ok {
		want(exists(role["kind"], role["name"]), "its role is missing")
	}
	if at(o, "spec", "clusterIP") == "None" {
		want(at(o, "spec", "publishNotReadyAddresses") == true, "its names are published only after readiness")
	}
	pod, ok := at(o, "spec", "template").(tree)
	if ok {
		want(kind == "Job" || cmp.Equal(at(o, "spec", "selector", "matchLabels"), at(pod, "metadata", "labels")), "it does not select its pods")
	} else if pod, ok = o["template"].(tree); !ok {
		return faults
	}
	spec := pod["spec"].(tree)
	want(spec["priorityClassName"] != nil, "it has no priority class")
	want(spec["automountServiceAccountToken"] == false || exists("ServiceAccount", spec["serviceAccountName"]), "its service account is missing")
	want(at(spec, "nodeSelector", "kubernetes.io/os") == "linux", "it can be scheduled to Windows")
	if kind == "DaemonSet" {
		want(at(o, "spec", "updateStrategy", "rollingUpdate", "maxUnavailable") == 0, "it stops a pod before the next has its image")
	}
	rules, _ := at(all[fmt.Sprint("ClusterRole/", spec["serviceAccountName"])], "rules").([]any)
	deletesPods := slices.ContainsFunc(rules, func(rule any) bool {
		return slices.Contains(at(rule, "resources").([]any), "pods") && slices.Contains(at(rule, "verbs").([]any), "delete")
	})
	for _, c := range spec["containers"].([]any) {
		c := c.(tree)
		want(at(c, "resources", "requests", "cpu") != nil && at(c, "resources", "requests", "memory") != nil, "%s has no requests", c["name"])
		for _, mount := range c["volumeMounts"].([]any) {
			want(slices.ContainsFunc(spec["volumes"].([]any), func(v any) bool { return at(v, "name") == at(mount, "name") }), "volume %s is missing", at(mount, "name"))
		}
		if image := c["image"].(string); !strings.Contains(image, "localsnap") {
			want(strings.Contains(readChartFile(t, "../../kubernetes/driver.yaml"), image+"\n"), "deploy/kubernetes does not use %s", image)
			want(!deletesPods, "the sidecar %s can delete any pod", c["name"])
			continue
		}
		var args []string
		for _, arg := range c["args"].([]any) {
			args = append(args, arg.(string))
		}
		want(slices.Contains(args, "--relabel") == (spec["serviceAccountName"] == "localsnap-controller"), "exactly the controller must have --relabel")
		// Nothing connects to the backup pods, and doctor reports their faults.
		want(c["readinessProbe"] != nil || c["startupProbe"] != nil || args[0] == "backup", "%s has no probe", c["name"])
		_, err := run(t.Context(), "", binary, append(args, "--help")...)
		want(err == nil, "%s has invalid arguments: %v", c["name"], err)
	}
	return faults
}

// at returns the value at a path of keys, or nil.
func at(value any, keys ...string) any {
	for _, key := range keys {
		mapping, _ := value.(tree)
		value = mapping[key]
	}
	return value
}

// apiVersions is Helm's Capabilities.APIVersions.
type apiVersions []string

func (a apiVersions) Has(version string) bool { return slices.Contains(a, version) }

// renderChart returns the chart's objects by KIND/NAME. It fails for a value that is not defined.
func renderChart(t *testing.T, overrides string, apis apiVersions) map[string]tree {
	t.Helper()
	var all *template.Template
	include := func(name string, data any) (string, error) {
		var out strings.Builder
		err := all.ExecuteTemplate(&out, name, data)
		return out.String(), err
	}
	all, err := template.New("").Option("missingkey=error").Funcs(template.FuncMap{
		"include":   include,
		"list":      func(items ...any) []any { return items },
		"quote":     strconv.Quote,
		"nindent":   func(n int, s string) string { return strings.ReplaceAll("\n"+s, "\n", "\n"+strings.Repeat(" ", n)) },
		"trunc":     func(n int, s string) string { return s[:n] },
		"sha256sum": func(s string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(s))) },
		"toJson":    func(v any) (string, error) { text, err := json.Marshal(v); return string(text), err },
	}).ParseGlob(chartDir + "/templates/*")
	if err != nil {
		t.Fatal(err)
	}
	values := decodeAll(t, readChartFile(t, "values.yaml"))[0]
	merge(values, decodeAll(t, overrides)[0])
	var rendered strings.Builder
	for _, file := range all.Templates() {
		if kind := filepath.Ext(file.Name()); kind == ".yaml" || kind == ".txt" {
			text, err := include(file.Name(), tree{"Values": values, "Release": tree{"Namespace": "storage"}, "Capabilities": tree{"APIVersions": apis}})
			if err != nil {
				t.Fatal(err)
			}
			if kind == ".yaml" {
				rendered.WriteString("\n---\n" + text)
			}
		}
	}
	return byName(t, rendered.String())
}

func merge(into, from tree) {
	for key, value := range from {
		if inner, ok := into[key].(tree); ok {
			merge(inner, value.(tree))
		} else {
			into[key] = value
		}
	}
}

func byName(t *testing.T, manifests string) map[string]tree {
	t.Helper()
	objects := make(map[string]tree)
	for _, o := range decodeAll(t, manifests) {
		name := fmt.Sprint(o["kind"], "/", at(o, "metadata", "name"))
		if objects[name] != nil {
			t.Errorf("%s is defined twice", name)
		}
		objects[name] = o
	}
	return objects
}

// decodeAll returns the YAML documents in text, without empty ones. Duplicate keys are an error.
func decodeAll(t *testing.T, text string) (documents []tree) {
	t.Helper()
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document tree
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return documents
		} else if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		if document != nil {
			documents = append(documents, document)
		}
	}
}

func readChartFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(chartDir, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// compareWithHelm runs helm lint, and checks that helm template agrees with renderChart.
func compareWithHelm(t *testing.T, helm string) {
	for _, c := range chartCases {
		values := filepath.Join(t.TempDir(), "values.yaml")
		if err := os.WriteFile(values, []byte(c.values), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := run(t.Context(), "", helm, "lint", "--strict", "--values", values, chartDir); err != nil {
			t.Error(err)
		}
		text, err := run(t.Context(), "", helm, "template", "--namespace=storage", "--values", values, "--api-versions="+strings.Join(c.apis, ","), chartDir)
		if err != nil {
			t.Fatal(err)
		}
		theirs, ours := byName(t, text), renderChart(t, c.values, c.apis)
		if diff := cmp.Diff(theirs, ours); diff != "" {
			t.Errorf("%s: of %q, Helm (-) and renderChart (+) differ:\n%s", c.name, slices.Sorted(maps.Keys(theirs)), diff)
		}
	}
}
