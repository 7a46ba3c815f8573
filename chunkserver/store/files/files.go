// Package files names the files that hold a store's blocks. In the directory formats before 7, each layer has a sparse
// file, with block b at offset b times the block size. The conversion moves those blocks to the slot file.
package files

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// SlotFile is the sparse file that holds the slots, one after the other.
const SlotFile = "slots"

// Dir is the directory of all layers. The file of a layer is
//
//	layers/<volume, 16 digits>/<chunk index, 8>.<sequence number, 16>	in hexadecimal
const Dir = "layers"

func volumeDir(v chunk.VolumeID) string { return fmt.Sprintf("%s/%016x", Dir, uint64(v)) }

// Name returns the name of the file of a layer.
func Name(id chunk.LayerID) string {
	return fmt.Sprintf("%s/%08x.%016x", volumeDir(id.Ref.Volume), id.Ref.Index, uint64(id.Seq))
}

// parseName is the inverse of Name. It reports false for any other file.
func parseName(name string) (id chunk.LayerID, ok bool) {
	_, err := fmt.Sscanf(name, Dir+"/%x/%x.%x", &id.Ref.Volume, &id.Ref.Index, &id.Seq)
	return id, err == nil && Name(id) == name
}

// Volumes returns the volumes that have a directory, in order. It ignores all other names.
func Volumes(fs vfs.FS) (volumes []chunk.VolumeID, err error) {
	names, err := fs.List(Dir)
	for _, name := range names {
		var volume chunk.VolumeID
		if _, err := fmt.Sscanf(name, "%x", &volume); err == nil && volumeDir(volume) == Dir+"/"+name {
			volumes = append(volumes, volume)
		}
	}
	return volumes, err
}

// Layers returns the layers of a volume that have a file. It ignores all other files.
func Layers(fs vfs.FS, volume chunk.VolumeID) (layers []chunk.LayerID, err error) {
	names, err := fs.List(volumeDir(volume))
	for _, name := range names {
		if id, ok := parseName(volumeDir(volume) + "/" + name); ok {
			layers = append(layers, id)
		}
	}
	return layers, err
}
