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

// engineFolder returns the data folder of the Docker daemon at the other end of a connection. It finds the folder among
// the daemon's open files, because the daemon always has its database of volumes open. It returns "" if the peer is any
// other program.
func engineFolder(docker net.Conn) string {
	pid, _, _ := sockpeer.Of(docker) // after an error, pid is 0, for which /proc lists no files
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

// containersRoot returns the user and the group of the host to which a Docker daemon maps root in its containers.
// folder is the daemon's data folder. With Docker's option userns-remap, that folder is named UID.GID and belongs to
// the group GID. The group is checked, because a folder that is named after a version, such as 24.0, has the same form
// but belongs to root. Without remapping, the result is the zero value, which means root.
func containersRoot(folder string) (root owner) {
	if _, err := fmt.Sscanf(filepath.Base(folder), "%d.%d", &root.uid, &root.gid); err != nil || root.gid == 0 {
		return owner{}
	}
	if info, err := os.Stat(folder); err != nil || ownerOf(info).gid != root.gid {
		return owner{}
	}
	return root
}

// containerWith returns the id of a container that refers to the named volume of a plugin, or "" if it finds none. It
// reads the containers' configurations in folder, the Docker daemon's data folder, which is empty if unknown.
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
