package job

import (
	"strings"
	"testing"
)

func TestURLOfJob(t *testing.T) {
	long := strings.Repeat("x", 5000)
	for variables, want := range map[string]string{
		"": "",
		"GITHUB_SERVER_URL=https://gh.example GITHUB_REPOSITORY=a/b GITHUB_RUN_ID=7": "https://gh.example/a/b/actions/runs/7",
		"GITHUB_RUN_ID=7": "",
		"CI_JOB_URL=https://ann:secret@gl.example/jobs/7?token=secret#secret": "https://gl.example/jobs/7",
		"BUILD_URL=http://ci.example:8080/job/ä/7;jsessionid=secret":          "http://ci.example:8080/job/%C3%A4/7",
		"BUILD_URL=https://ann:123/456@ci.example/":                           "",
		"BUILD_URL=https://ci.example/\x1b[2J":                                "",
		"BUILD_URL=https://\xff/":                                             "",
		"BUILD_URL=javascript://x/alert(1)":                                   "",
		"BUILD_URL=https://c/" + long + "/7":                                  "https://c/" + long[:90] + "..." + long[:98] + "/7",
	} {
		env := map[string]string{}
		for variable := range strings.FieldsSeq(variables) {
			name, value, _ := strings.Cut(variable, "=")
			env[name] = value
		}
		if got := urlOfJob(func(name string) string { return env[name] }); got != want {
			t.Errorf("%.80q gives %q, want %q", variables, got, want)
		}
	}
}
