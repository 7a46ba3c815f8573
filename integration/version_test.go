package integration

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// versionLab makes a repository with the version script and one commit, in the folder "repository".
const versionLab = `set -euo pipefail
commit() { GIT_COMMITTER_DATE="2027-01-0$1T12:00:00+09:00" git commit -qa --allow-empty -m "day $1"; }
archive() { mkdir archive; git archive HEAD | tar -x --touch -C archive; cd archive; }
clone() { git clone -q "$@" "file://$PWD" ../clone; cd ../clone; }
git init -q repository
(cd "$0" && cp --parents deploy/release/version .gitattributes "$OLDPWD/repository")
cd repository
mkdir .ci
echo '$Format:%ct %H %D$' >.ci/archived # the checkout's copy is filled in if it comes from an archive
echo 0.4.0 >VERSION
git add .
commit 1
`

func TestVersionScript(t *testing.T) {
	t.Parallel()
	need(t, "git")
	for _, c := range []struct{ name, steps, want string }{
		{"no tags", "", "0.4.0-dev.20270101030000.g"},
		{"before the tag", "git tag v0.3.0; commit 2", "0.4.0-dev.20270102030000.g"},
		{"before a later tag", "commit 2; git tag v0.4.0; git checkout -q HEAD^", "0.4.0-dev.20270101030000.g"},
		{"tagged", "git tag -a -m release v0.4.0; git tag other", "0.4.0\n"},
		{"after the tag", "git tag v0.4.0; commit 2", "0.4.0+dev.20270102030000.g"},
		{"changed file", "git tag v0.4.0; echo >>.gitattributes", ".dirty\n"},
		{"new file", "git tag v0.4.0; touch new.go", "0.4.0+dev.20270101030000.g"},
		{"next version", "git tag v0.4.0; echo 0.10.0 >VERSION", "0.10.0-dev.20270101030000.g"},
		{"shallow at the tag", "commit 2; git tag v0.4.0; clone --depth 1", "0.4.0\n"},
		{"shallow after the tag", "git tag v0.4.0; commit 2; clone --depth 1", "0.4.0+dev.20270102030000.g"},
		{"clone without tags", "git tag v0.4.0; commit 2; clone --no-tags", "0.4.0+dev.20270102030000.g"},
		{"archive of the tag", "git tag v0.4.0; archive", "0.4.0\n"},
		{"archive after the tag", "git tag v0.4.0; commit 2; archive", "0.4.0+dev.20270102030000.g"},
		{"plain copy", "rm -rf .git", "0.4.0+dev\n"},
		{"old tag", "git tag v0.3.0", "refused: version: this commit has the tag v0.3.0, but"},
		{"wrong tag in an archive", "git tag v0.5.0; archive", "refused: version: this commit has the tag v0.5.0, but"},
		{"file behind the tags", "git tag v0.10.0; commit 2", "refused: version: the file VERSION holds 0.4.0, which is older than the tag v0.10.0"},
		{"invalid file", "echo v0.4 >VERSION", "refused: version: the file VERSION holds 'v0.4'"},
	} {
		t.Run(c.name, func(t *testing.T) {
			script := exec.CommandContext(t.Context(), "bash", "-c",
				versionLab+c.steps+"\n"+`deploy/release/version 2>../error || echo "refused: $(<../error)"`, absolute(t, ".."))
			script.Dir = t.TempDir()
			script.Env = []string{"PATH=" + os.Getenv("PATH"), "TZ=America/Denver", "GIT_CONFIG_NOSYSTEM=1",
				"GIT_AUTHOR_NAME=test", "GIT_COMMITTER_NAME=test", "EMAIL=test@example.com"}
			out, err := script.CombinedOutput()
			got := string(out)
			matches := strings.HasPrefix(got, c.want) || c.want[0] == '.' && strings.HasSuffix(got, c.want)
			if err != nil || !matches {
				t.Errorf("got %q, %v; want %q", got, err, c.want)
			}
		})
	}
}
