package job

import (
	"cmp"
	"net/url"
	"strings"
)

// maxURL leaves room for the rest of a reservation's purpose.
const maxURL = 200

// urlOfJob returns the page of the job in GitHub Actions, GitLab or Jenkins, without the parts that can hold a
// credential. It returns "" unless the result is harmless text.
func urlOfJob(getenv func(string) string) string {
	var github string
	if run := getenv("GITHUB_RUN_ID"); run != "" {
		github = getenv("GITHUB_SERVER_URL") + "/" + getenv("GITHUB_REPOSITORY") + "/actions/runs/" + run
	}
	given, err := url.Parse(cmp.Or(github, getenv("CI_JOB_URL"), getenv("BUILD_URL")))
	if err != nil {
		return ""
	}

	isWeb := given.Scheme == "http" || given.Scheme == "https"
	// A slash or a similar character in a password ends the host early, so the host is a part of the secret.
	passwordIsSplit := strings.Contains(given.Path+given.RawQuery+given.Fragment, "@")
	if !isWeb || given.Host == "" || passwordIsSplit {
		return ""
	}

	path, _, _ := strings.Cut(given.EscapedPath(), ";") // Jenkins can append the ID of a session
	text := given.Scheme + "://" + given.Host + path
	if strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return ""
	}
	if len(text) > maxURL { // the start has the server, and the end the job's number
		return text[:maxURL/2] + "..." + text[len(text)-maxURL/2:]
	}
	return text
}
