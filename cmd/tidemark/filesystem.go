package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
)

// probeFileSystems logs the capabilities of the data folder's file systems. It rejects none, because sites of earlier
// releases run on them. part is a part that this process has locked, which makes the probe's file name unique.
func probeFileSystems(log *slog.Logger, data, part string) {
	node, seen := site.Node{Data: data}, map[uint64]bool{}
	for _, folder := range []string{data, node.NATSDir(), node.ReplicaDir("")} {
		info, err := os.Stat(folder)
		if err != nil {
			continue // it is created later, or its user reports the error
		}
		stat, ok := info.Sys().(*syscall.Stat_t)
		if !ok || seen[stat.Dev] {
			continue
		}
		seen[stat.Dev] = true
		found, err := vfs.Probe(filepath.Join(folder, ".probe-"+part))
		if err != nil {
			log.Warn("the file system could not be probed", "folder", folder, "type", found.Type, "error", err)
			continue
		}
		log.Info("probed the file system", "folder", folder, "type", found.Type, "copy_on_write", found.CopyOnWrite, "lacks", append([]vfs.Feature{}, found.Lacks...))
		for _, feature := range found.Lacks {
			log.Warn("the file system lacks a feature", "folder", folder, "feature", feature, "effect", effectOfLacking(feature))
		}
	}
}

func effectOfLacking(feature vfs.Feature) string {
	switch feature {
	case vfs.SparseFiles:
		return "each image and snapshot may take its full size"
	case vfs.HolePunching:
		return "discarding and shrinking are slow, and give no space back"
	case vfs.HardLinks:
		return "creating a site or cloning a directory fails: use another file system"
	case vfs.MemoryMaps, vfs.FolderSync, vfs.FileLocks:
	}
	return "directories cannot be opened: use another file system"
}
