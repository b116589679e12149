package deploy

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// oldestSystemd is the first that reads tidemark-.service.d.
const oldestSystemd = 239

// systemdSince returns the version that has introduced a setting, a service's type or a specifier, but at least
// oldestSystemd. Each is looked up in systemd's manual or NEWS before it is added here.
func systemdSince(feature string) (version int, known bool) {
	const old = `%i %I Type=notify Type=oneshot AccuracySec After Also AmbientCapabilities Before CapabilityBoundingSet
		ConditionPathExists Conflicts DefaultDependencies Description DevicePolicy Documentation Environment EnvironmentFile
		ExecReload ExecStart ExecStartPre ExecStop Group KeyringMode KillMode LimitNOFILE ListenStream LockPersonality
		MemoryDenyWriteExecute NoNewPrivileges NotifyAccess OnActiveSec OnCalendar OnUnitInactiveSec PartOf PrivateDevices
		PrivateTmp PrivateUsers ProtectControlGroups ProtectHome ProtectKernelModules ProtectKernelTunables ProtectSystem
		RandomizedDelaySec ReadWritePaths RefuseManualStart RemainAfterExit RemoveIPC Requires Restart RestartSec
		RestrictAddressFamilies RestrictNamespaces RestrictRealtime RuntimeDirectory RuntimeDirectoryMode
		RuntimeDirectoryPreserve SocketGroup SocketMode StandardError StandardOutput StartLimitIntervalSec StateDirectory
		StateDirectoryMode SystemCallArchitectures SystemCallErrorNumber SystemCallFilter TasksMax TimeoutStartSec
		TimeoutStopSec UMask User WantedBy Wants`
	if slices.Contains(strings.Fields(old), feature) {
		return oldestSystemd, true
	}
	version, known = map[string]int{
		"Type=exec": 240, "ProtectHostname": 242, "RestrictSUIDSGID": 242, "OOMPolicy": 243, "ProtectKernelLogs": 244,
		"ProtectClock": 245, "LoadCredential": 247, "ProtectProc": 247, "PrivateIPC": 248, "%d": 251,
	}[feature]
	return version, known
}

func neededSystemd(t *testing.T, u Unit) int {
	needed := oldestSystemd
	for _, s := range u.settings {
		name := s.Key
		if name == "Type" {
			name += "=" + s.Value
		}
		for _, feature := range append(specifier.FindAllString(s.Value, -1), name) {
			version, known := systemdSince(feature)
			if !known {
				t.Errorf("%s has %s: add its version to systemdSince", u.Name, feature)
			}
			needed = max(needed, version)
		}
	}
	return needed
}

func TestRequirementsNameEachUnitsSystemd(t *testing.T) {
	page, err := os.ReadFile("../docs/start/requirements.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile(`(?m)^\| (\d{3}) \|(.*)$`).FindAllStringSubmatch(string(page), -1)
	files, err := filepath.Glob("systemd/tidemark*")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, file := range files {
		if !slices.Contains([]string{".service", ".socket", ".timer", ".target"}, filepath.Ext(file)) {
			continue
		}
		u, err := ReadUnit("systemd", filepath.Base(file))
		if err != nil {
			t.Fatal(err)
		}
		stated := "none"
		for _, row := range rows {
			named := strings.Contains(row[2], "`"+u.Name+"`")
			if named || (stated == "none" && strings.Contains(row[2], "all other units")) {
				stated = row[1]
			}
		}
		if needed := strconv.Itoa(neededSystemd(t, u)); stated != needed {
			t.Errorf("%s needs systemd %s, and the requirements say %s", u.Name, needed, stated)
		}
	}
}
