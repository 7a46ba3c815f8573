package main

import (
	"fmt"
	"io"
	"os"

	"github.com/alecthomas/kong"
)

// A secretPrinter is a command that can print a token, a private key or another secret.
type secretPrinter interface{ printsSecret() bool }

func (*tokenCreate) printsSecret() bool { return true }
func (*nodeToken) printsSecret() bool   { return true }
func (*certIssuer) printsSecret() bool  { return true }
func (*notifyShow) printsSecret() bool  { return true }       // a webhook's URL is its credential
func (c *nodeInit) printsSecret() bool  { return !c.NoStart } // an administrator's login link

// protectSecret makes the output of a secretPrinter private, before that command creates its secret.
func protectSecret(k *kong.Context) error {
	if c, ok := k.Selected().Target.Addr().Interface().(secretPrinter); ok && c.printsSecret() {
		return makePrivate(k.Stdout)
	}
	return nil
}

// makePrivate removes the access of other accounts from the file to which the shell has redirected out. Terminals and
// pipes stay as they are.
func makePrivate(out io.Writer) error {
	file, isFile := out.(*os.File)
	if !isFile {
		return nil
	}
	info, err := file.Stat()
	if err != nil {
		return err
	}

	const others = 0o077
	if !info.Mode().IsRegular() || info.Mode()&others == 0 {
		return nil
	}
	if err := file.Chmod(info.Mode() &^ others); err != nil {
		return fmt.Errorf("other accounts can open the file that would get the secret: %w; redirect the output to a file that you own", err)
	}
	return nil
}
