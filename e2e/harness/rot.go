package harness

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/store"
)

// RotCopy is the files of one node's copy.
type RotCopy struct {
	Site   *Site
	Folder string
}

// RotLayer is the two files of a layer, which a merge may remove at any time.
type RotLayer struct {
	t    testing.TB
	path string // without a suffix
}

// Layers returns the layers for which match is true.
func (c *RotCopy) Layers(match func(RotLayer) bool) (all []RotLayer) {
	names, _ := filepath.Glob(filepath.Join(c.Folder, "*.img")) // the pattern is valid
	for _, name := range names {
		if l := (RotLayer{c.Site.T, strings.TrimSuffix(name, ".img")}); match(l) {
			all = append(all, l)
		}
	}
	return all
}

// AwaitStored waits until the files of a layer have a block and its checksum, and returns all such layers.
func (c *RotCopy) AwaitStored(block uint64, data []byte) (layers []RotLayer) {
	AwaitEvery(c.Site.T, FastPoll, WaitTimeout, fmt.Sprintf("%s stores block %d", c.Site.Node(), block), func() error {
		layers = c.Layers(func(l RotLayer) bool {
			return bytes.Equal(l.Data(block), data) && l.Checksum(block) == store.ChecksumOf(block, data)
		})
		return Unless(len(layers) > 0, "no layer has it")
	})
	return layers
}

func (l RotLayer) Data(block uint64) []byte { return l.read(".img", block, store.BlockSize) }

func (l RotLayer) SetData(block uint64, data []byte) { l.Write(".img", block, data) }

func (l RotLayer) Checksum(block uint64) store.Checksum {
	return store.Checksum(binary.LittleEndian.Uint32(l.read(".sum", block, 4)))
}

// read returns a block's part of a file. What is missing reads as zeroes.
func (l RotLayer) read(suffix string, block, size uint64) []byte {
	p := make([]byte, size)
	if f, err := os.Open(l.path + suffix); err == nil {
		_, _ = f.ReadAt(p, int64(block*size))
		_ = f.Close()
	}
	return p
}

func (l RotLayer) Write(suffix string, block uint64, p []byte) {
	f, err := os.OpenFile(l.path+suffix, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(p, int64(block)*int64(len(p)))
		err = errors.Join(err, f.Close())
	}
	if err := ignoreVanished(err); err != nil {
		l.t.Fatal(err)
	}
}
