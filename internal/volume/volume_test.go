package volume

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestIDsAreShortValidAndDistinct(t *testing.T) {
	const uuid = "0f8fad5b-d9cb-469f-a165-70867728950e"
	long := strings.Repeat("a", 127)
	names := []string{
		"db", "DB", "pvc-" + uuid, "snapshot-" + uuid, long + "1", long + "2", "-x", "..", "a/b", "a@b", " db", "db\r\n", "\xff", "\u00fc", "u\u0308",
		"db~new-0123", "db~deleted-1", "db.cloning-01234567", SnapshotName(long + "1"), workPrefix + "x",
	}
	seen := map[ID]bool{}
	for _, group := range []string{"", "shop", strings.Repeat("g", 45)} {
		for _, name := range names {
			id, err := NewID("k8s", group, name)
			if err != nil {
				t.Fatalf("%q in %q: %v", name, group, err)
			}
			image, err := id.parse()
			if _, state := stateOf(image.Image); err != nil || seen[id] || state != present {
				t.Errorf("%q has the id %s: repeated %t, state %d, %v", name, id, seen[id], state, err)
			}
			seen[id] = true
			snapshot := string(id) + "@" + SnapshotName(name)
			if _, err := events.ParseImage(snapshot); err != nil || len(snapshot) > idBytesMax || strings.Contains(snapshot, "@"+workPrefix) {
				t.Errorf("%q has a snapshot of %d bytes, %s: %v", name, len(snapshot), snapshot, err)
			}
		}
	}
	// Kubernetes stores ids, so they must never change.
	for _, id := range []ID{"k8s/volumes/pvc-" + uuid + "/disk", "k8s/groups/shop/db", "k8s/volumes/a~c14cddc033f64b9dea80/disk"} {
		if !seen[id] {
			t.Errorf("no name has the id %s", id)
		}
	}
	if got := SnapshotName("snapshot-" + uuid); got != "snapshot-"+uuid {
		t.Errorf("Kubernetes' snapshot is called %s", got)
	}
	for _, bad := range [][3]string{{"", "", "db"}, {"a/b", "", "db"}, {"k8s", "a b", "db"}, {"k8s", long, "db"}, {"k8s", "", ""}, {"k8s", "", long + long + long}} {
		if id, err := NewID(bad[0], bad[1], bad[2]); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%q has the id %s: %v", bad, id, err)
		}
	}
}

func TestOtherImagesHaveNoID(t *testing.T) {
	for _, id := range []ID{
		"", "db", "/dev/loop0", "k8s/prod/db/disk", "k8s/volumes/db/other", "k8s/volumes/disk", "k8s/volumes/a/b/disk", "k8s//volumes/db/disk",
		"k8s/volumes/db/disk@s", "k8s/volumes/db/disk~deleted-1", "k8s/groups/shop/db~new-0123456789abcdef0123",
	} {
		if _, err := id.parse(); fault.CodeOf(err) != fault.NotFound || id.Name() != "" {
			t.Errorf("%q is the id of %q: %v", id, id.Name(), err)
		}
	}
}

func TestParseOptions(t *testing.T) {
	got, err := ParseOptions(map[string]string{
		"Size": " 10G\r", "fs": "XFS", "mount-options": "noatime, discard", "masters": "3", "history": "2d", "group": "shop", "pool": "k8s",
		"schedule": "30 2 * * *", "time-zone": "UTC", "keep-daily": "7", "from": "a@b",
	})
	want := Options{
		Pool: "k8s", Group: "shop", Size: 10 << 30, From: "a@b", FileSystem: XFS, MountOptions: []string{"noatime", "discard"}, Masters: 3, History: 48 * time.Hour,
		Schedule: events.ScheduleSettings{Cron: "30 2 * * *", TimeZone: "UTC", KeepCounts: events.KeepCounts{Daily: 7}},
	}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
	if got, err := ParseOptions(map[string]string{"schedule": "1.5 h"}); err != nil || got.Schedule.EverySeconds != 5400 {
		t.Errorf("an interval: %+v, %v", got.Schedule, err)
	}
	for option, cause := range map[string]string{
		"sise=1G": "there are", "size=": "bytes", "size=lots": "write it like", "fs=btrfs": "ext4 and xfs", "masters=0": "from 1", "masters=99999999999": "from 1",
		"history=-1h": "negative", "schedule=often": "neither", "schedule=1s": "5", "schedule=1500ms": "whole", "schedule=61 * * * *": "61",
		"keep-last=3": "schedule=1h", "shared=perhaps": "true", "mount-options=a\x00b": "control",
	} {
		key, value, _ := strings.Cut(option, "=")
		if _, err := ParseOptions(map[string]string{key: value}); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), cause) {
			t.Errorf("%q: %v; want a usage error with %q", option, err, cause)
		}
	}
	for _, o := range []Options{{Pool: "k8s", Size: 1<<64 - 1}, {Pool: "k8s", Size: 1 << 20, FileSystem: XFS}} {
		if _, err := newCreation(nil, "db", o); !errors.Is(err, ErrSize) {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestOnlyAutomaticSnapshotsGoWithTheirVolume(t *testing.T) {
	const at = "-20260101T000000Z"
	schedules := []api.Schedule{{Name: "nightly", Tree: "k8s/..."}, {Name: "mine"}}
	for _, c := range []struct {
		snapshot api.Snapshot
		want     bool
	}{
		{api.Snapshot{Snapshot: "volume" + at, Group: true}, true},
		{api.Snapshot{Snapshot: "volume" + at + "-2", Group: true}, true},
		{api.Snapshot{Snapshot: "nightly" + at, Group: true}, true},
		{api.Snapshot{Snapshot: "backup-offsite" + at + "-0123456789abcdef", Group: true}, true},
		{api.Snapshot{Snapshot: growthSnapshot}, true},
		{api.Snapshot{Snapshot: "volume" + at}, false},
		{api.Snapshot{Snapshot: "volume" + at, Group: true, Protected: true}, false},
		{api.Snapshot{Snapshot: "mine" + at, Group: true}, false},
		{api.Snapshot{Snapshot: "backup-monday", Group: true}, false},
	} {
		if got := isAutomatic(c.snapshot, schedules); got != c.want {
			t.Errorf("%+v: %t", c.snapshot, got)
		}
	}
}

func TestParseMounts(t *testing.T) {
	got, err := parseMounts(`36 35 7:300 /data /a\040-\040b\134 rw,noatime shared:1 master:2 - ext4 /dev/loop300 ro,errors=continue` + "\n" +
		"37 35 0:5 / /tmp rw - tmpfs  rw\n")
	want := []Mount{
		{Target: `/a - b\`, Root: "/data", FileSystem: Ext4, Device: unix.Mkdev(7, 300), ReadOnly: true},
		{Target: "/tmp", Root: "/", FileSystem: "tmpfs", Device: unix.Mkdev(0, 5)},
	}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}

func TestAnUnfinishedXFSIsNoFileSystem(t *testing.T) {
	head := append([]byte("XFSB"), make([]byte, headBytes-4)...)
	if got := recognise(head, 1<<30); got.fileSystem != XFS {
		t.Errorf("finished: %+v", got)
	}
	head[126] = 1
	if got := recognise(head, 1<<30); got != (content{}) {
		t.Errorf("unfinished: %+v", got)
	}
}

func TestExt4IsUndersizedOnlyIfItCanGrow(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		fileSystem, device uint64
		want               bool
	}{{64 * mib, 64 * mib, false}, {64 * mib, 65 * mib, true}, {128 * mib, 129 * mib, false}, {128 * mib, 256 * mib, true}, {1 << 45, 1 << 45, false}} {
		head := make([]byte, headBytes)
		for offset, value := range map[int]uint64{0x04: c.fileSystem >> 12, 0x150: c.fileSystem >> 44, 0x18: 2, 0x20: 32768, 0x38: 0xEF53, 0x60: 0x80} {
			binary.LittleEndian.PutUint32(head[1024+offset:], uint32(value))
		}
		if got := recognise(head, c.device); got != (content{fileSystem: Ext4, undersized: c.want}) {
			t.Errorf("%d bytes on %d: %+v", c.fileSystem, c.device, got)
		}
	}
}
