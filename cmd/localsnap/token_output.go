package main

import (
	"fmt"
	"io"
	"os"
)

// makePrivate removes the access of other accounts from the file to which the shell has redirected out. A command
// calls it before it creates the secret that it prints. Terminals and pipes stay as they are.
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
		return fmt.Errorf("other accounts can open the file that would get the token: %w; redirect the output to a file that you own", err)
	}
	return nil
}
