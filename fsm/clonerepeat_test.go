package fsm

import "testing"

func TestRepeatedCloneHasTheRequestedSettings(t *testing.T) {
	t.Parallel()
	type change func(*Clone)
	plain := func(*Clone) {}
	large := func(c *Clone) { c.Size = 3 * gib }
	larger := func(c *Clone) { c.Size = 4 * gib }
	labeled := func(label string) change { return func(c *Clone) { c.Label = label } }
	scheduled := func(keep string) change { return func(c *Clone) { c.Every, c.Keep = hour, keep } }
	expiring := func(in uint64) change { return func(c *Clone) { c.ExpiresIn = in } }
	disposable := func(c *Clone) { c.ExpiresIn, c.Disposable = hour, true }
	private := func(c *Clone) { c.ExpiresIn, c.Disposable, c.Private = hour, true, true }

	for name, row := range map[string]struct {
		first, second change
		refused       bool
	}{
		"smaller than asked":  {large, larger, true},
		"larger than asked":   {larger, large, false},
		"no size asked":       {large, plain, false},
		"no schedule":         {plain, scheduled("7d"), true},
		"another schedule":    {scheduled("4w"), scheduled("7d"), true},
		"respelled schedule":  {scheduled("7d,12m"), scheduled("7d,12mo"), false},
		"no schedule asked":   {scheduled("7d"), plain, false},
		"no label":            {plain, labeled("ci"), true},
		"another label":       {labeled("db"), labeled("ci"), true},
		"no label asked":      {labeled("ci"), plain, false},
		"unwanted expiry":     {expiring(hour), plain, true},
		"no expiry":           {plain, expiring(hour), true},
		"another time":        {expiring(hour), expiring(2 * hour), false},
		"unwanted disposable": {disposable, expiring(hour), true},
		"not disposable":      {expiring(hour), disposable, true},
		"unwanted private":    {private, disposable, true},
		"equal private":       {private, private, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := withCreations(t, cloneSettingsFormat-1)
			first := Clone{User: "ann", Time: firstTime, Path: "/db", Name: "base", Destination: "/vm", Lazy: true, UUID: id(30)}
			second := first
			second.UUID, second.Lazy = id(31), false
			row.first(&first)
			row.second(&second)

			do(t, f, first, second)
			if volume(t, f, "/vm").Flattening {
				t.Fatal("a repeat has started the flatten in the previous format")
			}

			do(t, f, Upgrade{Format: Format})
			err := applyAll(f, once("ann", "new key", second))[0].Err
			if kind(t, err) != when(row.refused, Exists) {
				t.Errorf("the repeat: %v", err)
			}
			if volume(t, f, "/vm").Flattening == row.refused {
				t.Error("the flatten must start exactly if the repeat succeeds")
			}
		})
	}
}

// The CSI driver and the disks take Used as proof that their own earlier request has created the clone.
func TestUsedNamePrecedesTheSettingsOfAClone(t *testing.T) {
	t.Parallel()
	f := withCreations(t, Format)
	writeAndLeave(t, f, "/of-name")
	larger := creations(firstTime)["/of-name"].(Clone)
	larger.Size = 2 * gib

	if err := applyAll(f, once("ann", "new key", larger))[0].Err; kind(t, err) != Used {
		t.Errorf("with a key: %v", err)
	}
	if _, err := apply(t, f, larger); kind(t, err) != Exists {
		t.Errorf("as a prompt retry without a key: %v", err)
	}
}
