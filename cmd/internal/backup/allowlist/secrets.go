package allowlist

import (
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/bundle/redact"
)

// Report prepares a text about this repository for the cluster, which stores it and sends it to the webhook.
// The result has no secret, and is one line of valid UTF-8 of at most limit bytes. The zero Entry knows
// only the secrets of the environment.
func (a Entry) Report(text string, limit int) string {
	known := slices.Concat(secretsIn(a.Settings), secretsIn(a.shared), secretsIn(environment()))
	text = strings.ReplaceAll(redact.Text(text, known...), "\n", "; ")
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

func environment() map[string]string {
	variables := make(map[string]string)
	for _, assignment := range os.Environ() {
		name, value, _ := strings.Cut(assignment, "=")
		variables[name] = value
	}
	return variables
}

func secretsIn(variables map[string]string) (secrets []string) {
	for name, value := range variables {
		if redact.IsSecret(name, value) {
			secrets = append(secrets, value)
		}
	}
	return secrets
}

// Exposed returns the files that hold secrets of the repositories, and that other users can read. They are
// still used, because refusing them would stop the backups.
func (l *List) Exposed() (paths []string) {
	hasSecret := map[string]bool{l.SharedFile(): len(secretsIn(l.shared)) > 0}
	for _, a := range l.Repositories {
		hasSecret[l.Path] = hasSecret[l.Path] || len(secretsIn(a.Settings)) > 0
		if strings.HasPrefix(a.Location, "s3://") && a.Getenv("AWS_ACCESS_KEY_ID") == "" {
			hasSecret[a.credentialsFile()] = true
		}
	}
	for _, path := range slices.Sorted(maps.Keys(hasSecret)) {
		if info, err := os.Stat(path); err == nil && hasSecret[path] && info.Mode().Perm()&0o044 != 0 {
			paths = append(paths, path)
		}
	}
	return paths
}

// credentialsFile returns the path of the file in which S3 clients look for credentials.
func (a Entry) credentialsFile() string {
	if path := a.Getenv("AWS_SHARED_CREDENTIALS_FILE"); path != "" {
		return path
	}
	return os.ExpandEnv("$HOME/.aws/credentials")
}
