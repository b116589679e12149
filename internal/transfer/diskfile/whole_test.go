package diskfile

import (
	"os/exec"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// With lazy refcounts, a file that was not closed has all its data, and `qemu-img check` finds errors in it.
func TestBackingFileWithStaleRefcounts(t *testing.T) {
	const refcountTable, dirty = 48, 1
	withDenseDisk(t)("convert raw base -O qcow2 -o lazy_refcounts=on;create -f qcow2 -b base -F qcow2 top")
	base := header(load(t, "base"))
	base[qcow2Incompatible+7] |= dirty
	clear(base[base.be64(int(base.be64(refcountTable))):][20:30])
	save(t, "base", base)
	topHolds(t, QCOW2, denseDisk(), "finds errors")
}

func TestUnusualBackingFiles(t *testing.T) {
	qemu := withDenseDisk(t)
	qemu("create -f qcow2 -u -b raw -F file top 1M")
	topHolds(t, QCOW2, denseDisk(), "")
	qemu("create -f qcow2 base 0;create -f qcow2 -b base -F qcow2 top 1M")
	topHolds(t, QCOW2, make([]byte, 1<<20), "")
}

// Unlike a conversion, a guest writes parts of clusters, in any order.
func TestFilesThatAGuestHasWrittenAreWhole(t *testing.T) {
	tier.Long(t)
	qemu := withDenseDisk(t)
	for format, variants := range map[Format][]string{
		QCOW2: {"compat=0.10", "preallocation=metadata", "extended_l2=on", "data_file=part", "data_file=part,data_file_raw=on", "data_file=part,extended_l2=on"},
		QED:   {"table_size=2"},
		VMDK:  {"zeroed_grain=on", "subformat=twoGbMaxExtentSparse", "subformat=twoGbMaxExtentFlat"},
		VHDX:  {"block_size=1M", "subformat=fixed"},
		VDI:   {"static=off"},
		VPC:   {"subformat=dynamic", "subformat=fixed"},
	} {
		for _, options := range variants {
			t.Run(string(format)+" "+options, func(t *testing.T) {
				qemu("create -f " + string(format) + " -o " + options + " top 5121K")
				for _, request := range []string{"flush", "write 3M 512", "write 5M 512", "write -z 1M 64K", "write 512 512"} {
					check(t, exec.CommandContext(t.Context(), "qemu-io", "-f", string(format), "-c", request, "top").Run())
					qemu("convert -f " + string(format) + " top want")
					topHolds(t, format, load(t, "want"), "")
				}
			})
		}
	}
}
