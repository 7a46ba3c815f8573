// Package prometheus embeds the alert rules, for localsnap cluster prometheus.
package prometheus

import _ "embed"

// Alerts is the content of alerts.yml.
//
//go:embed alerts.yml
var Alerts string
