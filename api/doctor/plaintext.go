package doctor

import "github.com/dustin/go-humanize/english"

// checkPlainText reports the encrypted volumes that a client has written without encryption.
func checkPlainText(e *examination) {
	if e.Watch == nil || e.Watch.PlainTextCount == 0 {
		return
	}

	count := e.Watch.PlainTextCount
	e.add(Finding{
		Key: key("plain-text", ""), Severity: Warning, Title: "encrypted volumes store plain text",
		What: english.Plural(count, "encrypted volume has", "encrypted volumes have") + " data, but no LUKS header: " + joinFirst(e.Watch.PlainText, count, ", "),
		Why:  "A client has written without encryption, so the drives, the snapshots and the backups have that data in plain text.",
		Actions: steps(
			hand("copy the data to a new encrypted volume that you have attached with its key, and then delete the old volume, its snapshots and its backups"),
			hand("if the data needs no encryption, call the action SetEncrypted with Encrypted=false instead"),
		),
	})
}
