package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// images are the last two generations of a content, each as VOLUME@NAME.
type images struct{ previous, newest string }

// store creates the images and the archive that a row's columns need, unless the cluster's directory has them.
func (r *runner) store(ctx context.Context, row ciRow) error {
	c := row.content
	if slices.Contains(row.columns, archiveColumn) {
		if _, err := r.once(c.name+".archive", func() (string, error) { return "", r.storeArchive(ctx, c) }); err != nil {
			return err
		}
		if len(row.columns) == 1 {
			return nil
		}
	}

	names, err := r.once(c.name+".images", func() (string, error) {
		stored, err := r.storeImages(ctx, c)
		return fmt.Sprintln(stored.previous, stored.newest), err
	})
	if err != nil {
		return err
	}

	var stored images
	_, err = fmt.Sscan(names, &stored.previous, &stored.newest)
	r.images[c] = stored
	return err
}

// once returns the result of a step of the preparation. It records that result in the cluster's directory, so a step
// that has succeeded is never repeated.
func (r *runner) once(name string, step func() (string, error)) (string, error) {
	record := filepath.Join(r.cluster.dir, name)
	if text, err := os.ReadFile(record); !errors.Is(err, fs.ErrNotExist) {
		return string(text), err
	}

	began := time.Now()
	result, err := step()
	if err != nil {
		return "", err
	}
	fmt.Printf("prepared %s in %v\n", name, time.Since(began).Round(time.Second))
	return result, os.WriteFile(record, []byte(result), 0o644)
}

// storeImages saves each generation of a content as an image.
func (r *runner) storeImages(ctx context.Context, c *content) (stored images, err error) {
	volume := imageDir + "/" + c.name
	for generation, script := range c.generations {
		flags := []string{"--size", c.size, "--save"}
		if generation == 0 { // an interrupted run may have left images
			flags = append(flags, "--fresh")
		}
		if err := r.generate(ctx, c, generation, r.onDisk(r.cluster.binary, volume, flags, script)); err != nil {
			return stored, err
		}

		files, err := r.cluster.api.ListFile(ctx, client.ListFileRequest{User: user, File: volume})
		if err != nil {
			return stored, err
		}
		stored = images{previous: stored.newest, newest: volume + "@" + files.FileInfos[0].Image.Newest}
	}
	return stored, nil
}

// storeArchive creates a content in a local directory, which is faster than reading its image, and saves it as an archive.
func (r *runner) storeArchive(ctx context.Context, c *content) error {
	for generation, script := range c.generations {
		if err := r.generate(ctx, c, generation, shell("mkdir -p work", "cd work", script)); err != nil {
			return err
		}
	}

	describe := `echo "` + c.name + `: $(find . -type f | wc -l) files, $(du -sm | cut -f1) MiB"`
	cmd := r.command(ctx, shell("cd work", saveArchive(c.name), describe))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return err
	}
	return os.RemoveAll(r.workDir())
}

// generate runs the command line of one generation.
func (r *runner) generate(ctx context.Context, c *content, generation int, args []string) (err error) {
	cmd := r.command(ctx, args)
	if generation == 0 && c.input != nil {
		if cmd.Stdin, err = c.input(); err != nil {
			return err
		}
	}
	return finish(cmd)
}
