package compare

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// The layout of a comparison's Ceph cluster.
const (
	CephName       = "ceph" // of its column
	CephConfigFile = "ceph.conf"
	CephPool       = "bench"
	CephImage      = "disk0"
	CephOSDs       = 3  // each has a copy of everything
	CephGroups     = 32 // the pool's placement groups, as many as Ceph gives it by default
	// CephImagesPerOSD is how many images fit into an OSD's file beside its database: BlueStore writes before it frees.
	CephImagesPerOSD  = 2
	CephDatabaseBytes = 2 << 30
)

// Ceph is the installed Ceph.
type Ceph struct {
	Monitor, OSD, Admin, RBD string // the paths of ceph-mon, ceph-osd, ceph and rbd
	Version                  string
}

// FindCeph returns Ceph if it is installed and fio can drive it, and otherwise what is missing.
func FindCeph(ctx context.Context) (*Ceph, []Missing) {
	var c Ceph
	tools := []struct {
		name string
		path *string
	}{{"ceph-mon", &c.Monitor}, {"ceph", &c.Admin}, {"rbd", &c.RBD}, {"ceph-osd", &c.OSD}}
	for _, tool := range tools {
		path, version, err := findTool(ctx, tool.name, "--version")
		if err != nil {
			return nil, []Missing{{CephName, tool.name + " " + err.Error(), "the packages ceph-mon, ceph-osd and ceph-common"}}
		}
		*tool.path = path
		c.Version = version // that of the last tool stays
	}
	if _, _, err := findTool(ctx, "fio", "--enghelp=rbd"); err != nil {
		return nil, []Missing{{CephName, "fio has no rbd engine", "the package fio-engine-rbd, or a fio that was built with librbd"}}
	}
	return &c, nil
}

// CephConfig returns the configuration of a cluster on loopback, for an image of the given size. Apart from
// authentication and the client's cache, all that affects speed has Ceph's default.
//
// It replaces every default path, since those belong to the machine's real cluster. The paths are relative, because
// Ceph gives a meaning to many characters that a folder's name may contain.
func CephConfig(fsid, monitorAddress string, size uint64) string {
	return fmt.Sprintf(`[global]
fsid = %s
mon host = v2:%s
ms bind msgr1 = false
auth cluster required = none
auth service required = none
auth client required = none
keyring = keyring
run dir = .
crash dir = .
admin socket = $name.$pid.asok
log file = ""
mon cluster log to file = false
osd pool default size = %d
osd pool default pg autoscale mode = off
# The copies are on different OSDs of one host.
osd crush chooseleaf type = 0
# With its cache, the client would answer writes that no OSD has.
rbd cache = false

[mon]
mon data = $name
public addr = v2:%[2]s
# The free space has been checked in bytes.
mon data avail crit = 0

[osd]
osd data = $name
public addr = 127.0.0.1
cluster addr = 127.0.0.1
# An OSD takes the first free ports of a range. A real one may need the default range.
ms bind port min = 32000
ms bind port max = 32767
bluestore block size = %[4]d
bluestore block preallocate file = true
`, fsid, monitorAddress, CephOSDs, CephImagesPerOSD*size+CephDatabaseBytes)
}

// IsolateCeph returns an environment in which Ceph's programs and libraries know only the cluster of their working folder.
func IsolateCeph(environment []string) []string {
	environment = slices.DeleteFunc(slices.Clone(environment), func(v string) bool {
		return strings.HasPrefix(v, "CEPH_") || strings.HasPrefix(v, "RBD_")
	})
	return append(environment, "CEPH_CONF="+CephConfigFile)
}

// CleanGroups counts the placement groups that one of Ceph's storage daemons (OSDs) leads and that are active and
// clean. answer is that daemon's answer to dump_pgstate_history. The simpler `ceph pg stat` would need a manager
// daemon, which this cluster does not run.
func CleanGroups(answer []byte) (clean int, _ error) {
	var history struct {
		Groups []struct {
			State string `json:"currently"`
		} `json:"pgs"`
	}
	if err := json.Unmarshal(answer, &history); err != nil {
		return 0, fmt.Errorf("read the states of the placement groups: %w", err)
	}
	for _, group := range history.Groups {
		if group.State == "Started/Primary/Active/Clean" {
			clean++
		}
	}
	return clean, nil
}

// RunningOSDs returns the number of OSDs that are up and take data, from the answer to `ceph osd stat`.
func RunningOSDs(answer []byte) (int, error) {
	var osds struct {
		Up int `json:"num_up_osds"`
		In int `json:"num_in_osds"`
	}
	if err := json.Unmarshal(answer, &osds); err != nil {
		return 0, fmt.Errorf("read the states of the OSDs: %w", err)
	}
	return min(osds.Up, osds.In), nil
}
