package dockerplugin

// This file reads from dockerd's data folder what the protocol does not tell. Where it finds nothing that it knows, the
// plugin goes by the protocol alone.

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"tidemark/internal/base/sockpeer"
)

// engineFolder returns the data folder of the dockerd at the other end of a connection, which always has its database of
// volumes open. It returns "" for any other program.
func engineFolder(docker net.Conn) string {
	pid, _, _ := sockpeer.Of(docker) // /proc has no process 0
	process := filepath.Join("/proc", strconv.Itoa(pid))
	files, _ := filepath.Glob(process + "/fd/*") // the pattern is valid
	for _, file := range files {
		path, _ := os.Readlink(file) // it fails for a file that was closed meanwhile
		if folder, ok := strings.CutSuffix(path, "/volumes/metadata.db"); ok {
			return filepath.Join(process, "root", folder)
		}
	}
	return ""
}

// containersRoot returns the ids that root has in an engine's containers. With userns-remap, the engine's folder is called
// UID.GID, and belongs to that group. One that is named after a version, such as 24.0, belongs to root.
func containersRoot(folder string) (root owner) {
	if _, err := fmt.Sscanf(filepath.Base(folder), "%d.%d", &root.uid, &root.gid); err != nil || root.gid == 0 {
		return owner{}
	}
	if info, err := os.Stat(folder); err != nil || ownerOf(info).gid != root.gid {
		return owner{}
	}
	return root
}

// containerWith returns the id of a container of an engine that refers to a plugin's volume, or "".
func containerWith(folder, name string) string {
	if folder == "" {
		return ""
	}
	containers, _ := os.ReadDir(filepath.Join(folder, "containers"))
	for _, c := range containers {
		var config struct {
			MountPoints map[string]struct{ Name, Driver string }
		}
		text, err := os.ReadFile(filepath.Join(folder, "containers", c.Name(), "config.v2.json"))
		if err != nil || json.Unmarshal(text, &config) != nil {
			continue
		}
		for _, m := range config.MountPoints {
			if m.Name == name && m.Driver != "local" {
				return c.Name()
			}
		}
	}
	return ""
}
