package docker

import (
	"cmp"
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// imageLabel marks the clones of images, which the plugin never flattens. They belong to short jobs, and a flatten
// would only delay their removal.
const imageLabel = "docker image"

// cloneImage clones a volume's newest image to draft, the temporary path of a new Docker volume. The user may be a
// guest of that image, so it learns the size and the encryption only from the clone.
func (p *Plugin) cloneImage(ctx context.Context, wanted options, draft string) error {
	request := client.CloneRequest{User: p.User, File: wanted.image, Image: true, Destination: draft, Poolset: wanted.pool, Label: imageLabel}
	if _, err := p.API.Clone(ctx, request); err != nil {
		return err
	}

	found, err := p.API.ListFile(ctx, client.ListFileRequest{User: p.User, File: draft})
	if err != nil || len(found.FileInfos) != 1 {
		return cmp.Or(err, fmt.Errorf("%s is not a volume", draft))
	}
	clone := found.FileInfos[0]
	if err := wanted.checkSource(wanted.image, clone); err != nil || wanted.size == 0 {
		return err
	}
	return p.API.Extend(ctx, client.ExtendRequest{User: p.User, File: draft, Bytes: client.WithHeader(uint64(wanted.size), clone.Encrypted)})
}

// checkSource returns an error if a clone of some content cannot have the wanted size or encryption.
func (o options) checkSource(name string, content client.FileInfo) error {
	if o.encrypted && !content.Encrypted {
		return fmt.Errorf("%s is not encrypted, so a clone cannot be: copy its files to a new volume", name)
	}
	if has := bytesize.Bytes(content.Usable()); o.size > 0 && has > o.size {
		return fmt.Errorf("size=%v is smaller than the source %s (%v)", o.size, name, has)
	}
	return nil
}
