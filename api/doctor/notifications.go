package doctor

// checkNotifications reports what keeps the operator from hearing of faults.
func checkNotifications(e *examination) {
	w := e.Watch
	if w == nil {
		return
	}
	if w.DeliveryFailure != "" {
		const title = "deliveries to the webhook fail"
		e.add(Finding{
			Key: webhookKey, Severity: Warning, Title: title, What: title + ": " + w.DeliveryFailure,
			Why: "You hear of no fault until they succeed.", Actions: steps(run("check that every metadata server reaches the URL", "localsnap notify show")),
		}).Status = Logged // a message about it would only queue behind the others
	} else {
		e.sound(webhookKey, "deliveries to the webhook no longer fail")
	}
	switch k := key("heartbeat", ""); {
	case w.HeartbeatSuspended:
		e.add(Finding{
			Key: k, Severity: Warning, What: "the heartbeat is suspended, because the cluster was restored", Why: "Nothing notices if this cluster dies.",
			Actions: steps(run("if this cluster replaces the original one", "localsnap notify set --heartbeat URL"), run("if it is a test", "localsnap notify remove --heartbeat").or()),
		})
	case w.HeartbeatFailure != "":
		const title = "calls of the heartbeat URL fail"
		e.add(Finding{
			Key: k, Severity: Warning, Title: title, What: title + ": " + w.HeartbeatFailure,
			Why: "No data is at risk, but the monitor takes the cluster for dead.", Actions: steps(run("check that every metadata server reaches the URL", "localsnap notify show")),
		}).quietFor(stallLimit)
	}
}
