package main

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/claims"
)

// driverUser owns the volumes of the CSI driver, both with the chart and by the manual.
const driverUser = "kubernetes"

type volumeManifests struct {
	Paths     []string `arg:"" optional:"" help:"Volumes or directories. Default: all."`
	Namespace []string `placeholder:"NAME" help:"Select the volumes whose claims were in this namespace. Repeat for each."`
}

func (*volumeManifests) Help() string {
	return `Each PersistentVolume is reserved for its former claim, and has the policy Retain. Only the volumes of the user kubernetes
count, unless --user names another. The standard error says what a volume needs first, and what its claim needs to bind.
Use kubectl create, because kubectl apply also changes the policy of PersistentVolumes that still exist. For example:

  localsnap volume manifests --namespace shop | kubectl create -f -`
}

func (c *volumeManifests) Run(ctx context.Context, k *kong.Context, a *access) error {
	if !namesFlag(k, "user") {
		a.User = driverUser
	}
	selection := claims.Selection{Owner: a.User, Namespaces: c.Namespace}
	files, err := a.tree(ctx, "/", window{})
	if err != nil {
		return err
	}
	deleted, err := a.directory(ctx, client.RecycleBin, window{})
	if err != nil {
		return err
	}
	files = append(files, deleted...)
	for _, given := range c.Paths {
		file := path.Clean("/" + given)
		if file != "/" && !slices.ContainsFunc(files, func(f client.FileInfo) bool { return f.File == file }) {
			return fmt.Errorf("%s does not exist: see localsnap volume list --recursive", file)
		}
		selection.Paths = append(selection.Paths, file)
	}
	list := selection.Manifests(files)
	for _, note := range list.Notes {
		fmt.Fprintln(a.err, plain(note))
	}
	if len(list.Items) == 0 {
		return fmt.Errorf("no selected volume of user %s has a claim and is ready for it", word(a.User))
	}
	if err := show(a.out, true, list, nil); err != nil || !list.Ambiguous {
		return err
	}
	return errors.New("the claims with several volumes were left out")
}
