package memorylimit

import (
	"math"
	"testing"
	"testing/fstest"

	"tidemark/internal/base/memory"
)

const mib = 1 << 20

func TestTheTightestLimitCounts(t *testing.T) {
	for name, c := range map[string]struct {
		limits  []Limit
		want    Limit
		refusal string
	}{
		"none":                       {},
		"the minimum":                {limits: []Limit{{240 * mib, CgroupMax}}, want: Limit{240 * mib, CgroupMax}},
		"high below max":             {limits: []Limit{{512 * mib, CgroupHigh}, {600 * mib, CgroupMax}}, want: Limit{512 * mib, CgroupHigh}},
		"a heap that leaves no room": {limits: []Limit{{230 * mib, Environment}, {256 * mib, CgroupMax}}, want: Limit{256 * mib, CgroupMax}},
		"a smaller heap":             {limits: []Limit{{150 * mib, Environment}, {256 * mib, CgroupMax}}, want: Limit{150 * mib, Environment}},
		"too small a container": {
			limits:  []Limit{{128 * mib, CgroupMax}},
			refusal: "the control group's limit (a container's memory limit, or systemd's MemoryMax) is 128 MiB, but serve needs at least 240 MiB: raise that limit",
		},
		"too small a heap": {limits: []Limit{{0, Environment}}, refusal: "GOMEMLIMIT is 0 MiB, but serve needs at least 150 MiB: raise that limit"},
	} {
		got, err := choose(c.limits, "serve", memory.ServeMin)
		if got != c.want || (err != nil) != (c.refusal != "") || err != nil && err.Error() != c.refusal {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
}

func TestLowestHigh(t *testing.T) {
	file := func(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(text + "\n")} }
	for name, c := range map[string]struct {
		files fstest.MapFS
		want  uint64
	}{
		"no control groups": {fstest.MapFS{}, math.MaxUint64},
		"version 1":         {fstest.MapFS{"proc/self/cgroup": file("4:memory:/a"), "sys/fs/cgroup/memory.high": file("1")}, math.MaxUint64},
		"a container":       {fstest.MapFS{"proc/self/cgroup": file("0::/"), "sys/fs/cgroup/memory.high": file("300")}, 300},
		"a slice limits its service": {fstest.MapFS{
			"proc/self/cgroup": file("1:name=systemd:/\n0::/a.slice/b.slice/c"),
			"sys/fs/cgroup/a.slice/b.slice/c/memory.high": file("max"),
			"sys/fs/cgroup/a.slice/b.slice/memory.high":   file("500"),
			"sys/fs/cgroup/a.slice/memory.high":           file("400"),
			"sys/fs/cgroup/other.slice/memory.high":       file("1"),
		}, 400},
	} {
		if got := lowestHigh(c.files); got != c.want {
			t.Errorf("%s: %d, not %d", name, got, c.want)
		}
	}
}
