package dockerplugin

import (
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

func parse(text string) (volume.Options, error) {
	given := map[string]string{}
	for option := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(option, "=")
		given[key] = value
	}
	return (&Plugin{cfg: Config{Pool: "v"}}).parseOptions(given)
}

func TestOptionsThatCanNeverMountAreRefused(t *testing.T) {
	refused := []string{"size=100K", "size=299M fs=xfs", "size=8M fs=xfs from=db", "mount-options=ro", "mount-options=bind"}
	if kernelRefuses(volume.Ext4, "nonsense") && kernelRefuses(volume.XFS, "nonsense") { // only root can ask
		refused = append(refused, "mount-options=noatmie", "mount-options=commit=soon", "mount-options=nouuid", "fs=xfs mount-options=data=journal")
	}
	for _, text := range refused {
		if _, err := parse(text); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, text := range []string{
		"", "size=300M fs=xfs", "from=db mount-options=ro,nouuid", `mount-options=context="u:r:t:s0:c1,c2,c3",ro,rw,`,
		"mount-options=defaults,noatime,nodev,sync,async,dirsync,lazytime,nolazytime,nomand,discard,data=journal,errors=remount-ro,x-mine=1",
	} {
		if _, err := parse(text); err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestASmallVolumeIsRoundedUpForItsJournal(t *testing.T) {
	for text, want := range map[string]uint64{"size=224K": 8 << 20, "size=4M from=db": 8 << 20, "size=9M": 9 << 20, "from=db": 0} {
		if o, err := parse(text); err != nil || o.Size != want {
			t.Errorf("%s: %d bytes, %v", text, o.Size, err)
		}
	}
}
