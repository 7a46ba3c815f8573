package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type userCmd struct {
	access `embed:""`

	List    userList    `cmd:"" help:"List each user's volumes, tokens and state." example:""`
	Disable userDisable `cmd:"" help:"Refuse all credentials of a user, and end their connections."`
	Enable  userEnable  `cmd:"" help:"Accept the credentials of a disabled user again, or undo a deletion." example:"ann"`
	Delete  userDelete  `cmd:"" help:"Delete a user with all its volumes, snapshots, shares and tokens."`
}

type userList struct{}

func (*userList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListUsers, client.ListUsersRequest{})
	if err != nil {
		return err
	}
	for _, u := range reply.Users {
		switch {
		case u.PurgeAt != 0:
			fmt.Fprintf(a.err, "note: the purge of %s begins at %s\n", word(u.Name), timeText(u.PurgeAt))
		case u.Obstacle != "":
			fmt.Fprintf(a.err, "note: the purge of %s waits: %s\n", word(u.Name), plain(u.Obstacle))
		}
	}
	return a.show(reply.Users, func(w io.Writer) error {
		return table(w, "USER\tVOLUMES\tTOKENS\tSTATE", len(reply.Users), func(i int) row {
			u := reply.Users[i]
			return row{u.Name, u.Volumes, u.Tokens, userState(u)}
		})
	})
}

func userState(u client.UserSummary) string {
	switch {
	case u.Deletion == client.DeletionPending:
		return "deleted"
	case u.Deletion == client.DeletionPurging:
		return "purging"
	case u.Disabled:
		return "disabled"
	}
	return "enabled"
}

// errUnknownUser refuses a name that is probably misspelled. participle completes "nothing was".
func errUnknownUser(name, participle string) error {
	return fmt.Errorf("no user %s has a token, volume, directory or quota, so nothing was %s: check the spelling with localsnap user list, "+
		"or add --certificate-only if the user has only a certificate", word(name), participle)
}

// userWithDisks is the JSON output of the commands that stop a user's disks.
type userWithDisks struct {
	client.UserSummary
	Disks []client.UserDisk
}

// findUser returns a user's row of the list, and whether the cluster knows the name.
func (a *access) findUser(ctx context.Context, name string) (u client.UserSummary, known bool, err error) {
	reply, err := get(ctx, a, a.api.ListUsers, client.ListUsersRequest{})
	i := slices.IndexFunc(reply.Users, func(u client.UserSummary) bool { return u.Name == name })
	if i < 0 {
		return client.UserSummary{Name: name}, false, err
	}
	return reply.Users[i], true, nil
}

type userDisable struct {
	Name string `arg:"" help:"The user."`
	Yes  bool   `help:"Do not ask if the user has disks."`

	CertificateOnly bool `help:"Accept a name that localsnap user list does not show, because the user has only a certificate."`

	WithIssued bool `xor:"issued" help:"Also revoke the tokens that the user has issued as a manager. Use it after a theft."`
	KeepIssued bool `xor:"issued" help:"Leave those tokens valid. Without either flag, the command disables the user, names them, and exits with 1."`
}

func (*userDisable) Help() string {
	return `First names the disks that will stop, and those that it cannot stop. It deletes nothing, and pauses the expiry of the user's clones. For example:

  localsnap user disable ann`
}

func (c *userDisable) Run(ctx context.Context, a *access) error {
	request := client.UserRequest{For: c.Name}
	effects, err := get(ctx, a, a.api.CheckDisableUser, request)
	if err != nil {
		return err
	}
	u, known, err := a.findUser(ctx, c.Name)
	if err != nil {
		return err
	}

	if !known && !c.CertificateOnly {
		return errUnknownUser(c.Name, "disabled")
	}

	printDisableEffects(a.err, effects)
	interactive := isTerminal(os.Stdin) && isTerminal(a.err)
	if len(effects.Disks) > 0 && interactive && !c.Yes {
		if err := confirm(ctx, os.Stdin, a.err, "Disable "+word(c.Name)+"?"); err != nil {
			return err
		}
	}

	if err := tell(ctx, a, a.api.DisableUser, request); err != nil {
		return err
	}
	u.Disabled = true
	if err := a.say(userWithDisks{u, effects.Disks}, "disabled %s; to undo: localsnap user enable %s", c.Name, argument(c.Name)); err != nil {
		return err
	}
	return c.settleTokens(ctx, a)
}

// settleTokens revokes or reports the tokens that the disabled user has created for others.
func (c *userDisable) settleTokens(ctx context.Context, a *access) error {
	listed, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil {
		return fmt.Errorf("%s is disabled, but the tokens that it has issued may remain valid, so repeat the command: %w", word(c.Name), err)
	}

	isOwn := func(t client.Token) bool { return t.User == c.Name }
	own := slices.DeleteFunc(slices.Clone(listed.Tokens), func(t client.Token) bool { return !isOwn(t) })
	others := slices.DeleteFunc(slices.Clone(listed.Tokens), isOwn)
	if err := a.nameYoungerTokens(own, others); err != nil {
		return err
	}

	if c.KeepIssued {
		return nil
	}

	a.nameRevokedIssuers(own, listed.Tokens, c.WithIssued)
	issued := issuedBy(own, others)
	if c.WithIssued {
		return c.revoke(ctx, a, issued)
	}
	return a.reportIssued(issued, "localsnap user disable "+argument(c.Name)+" --with-issued")
}

// revoke revokes the issued tokens one by one, so that the user's own tokens stay for user enable.
func (c *userDisable) revoke(ctx context.Context, a *access, issued []client.Token) error {
	for _, t := range issued {
		err := tell(ctx, a, a.api.RevokeToken, client.RevokeTokenRequest{Hash: t.Hash})
		if err != nil && !client.Refused(err, client.NotExist) {
			return fmt.Errorf("%s is disabled, but some tokens that it has issued remain valid, so repeat the command: %w", word(c.Name), err)
		}
	}

	fmt.Fprintf(a.err, "note: revoked %s that %s has issued\n", english.Plural(len(issued), "token", ""), word(c.Name))
	return nil
}

func printDisableEffects(w io.Writer, effects client.CheckDisableUserReply) {
	section := func(effect client.DiskEffect, heading string) {
		disks := slices.DeleteFunc(slices.Clone(effects.Disks), func(d client.UserDisk) bool { return d.Effect != effect })
		printDisks(w, heading, disks)
	}
	section(client.DiskStops, "These disks will stop:")
	section(client.DiskContinues, "These disks cannot be stopped, because they need no credential of the user. Detach them on their machines:")
	section(client.DiskDisconnected, "These disks are not connected, but can connect again from a joined machine:")

	for _, gap := range effects.Gaps {
		fmt.Fprintln(w, "warning:", plain(gap))
	}
}

func printDisks(w io.Writer, heading string, disks []client.UserDisk) {
	if len(disks) > 0 {
		fmt.Fprintln(w, heading)
	}
	for _, d := range disks {
		fmt.Fprintln(w, " ", userDiskText(d))
	}
}

func userDiskText(d client.UserDisk) string {
	name := d.File
	if d.Snapshot != "" {
		name += "@" + d.Snapshot
	}
	if d.Machine == "" {
		return word(name) + ", NBD client"
	}
	return word(name) + " on " + word(d.Machine)
}

type userEnable struct {
	Name string `arg:"" help:"The user."`
}

func (c *userEnable) Run(ctx context.Context, a *access) error {
	u, _, err := a.findUser(ctx, c.Name)
	if err != nil {
		return err
	}
	if !u.Disabled {
		return a.say(u, "%s is not disabled, so nothing was changed", c.Name)
	}

	if err := tell(ctx, a, a.api.EnableUser, client.UserRequest{For: c.Name}); err != nil {
		return err
	}
	fmt.Fprintf(a.err, "warning: the old tokens, login links and certificates of %s work again: revoke any that may have been stolen\n", word(c.Name))
	if u.Deletion != "" {
		fmt.Fprintln(a.err, "note: the deletion was undone, but the disks that it has stopped must be attached again")
	}
	u.Disabled, u.Deletion, u.PurgeAt = false, "", 0
	return a.say(u, "enabled %s", c.Name)
}
