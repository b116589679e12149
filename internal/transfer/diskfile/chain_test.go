package diskfile

import (
	"bytes"
	"compress/zlib"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
)

// denseDisk can be compressed, and has no byte that is zero, so that every lost one shows.
func denseDisk() []byte {
	disk, random := make([]byte, 1<<20), rand.New(rand.NewPCG(1, 2))
	for i := range disk {
		disk[i] = byte(1 + random.IntN(16))
	}
	return disk
}

func load(t *testing.T, name string) []byte {
	content, err := os.ReadFile(name)
	check(t, err)
	return content
}

func save(t *testing.T, name string, content []byte) { check(t, os.WriteFile(name, content, 0o600)) }

// withDenseDisk is withQemu with the dense disk as "raw". Its function takes commands that are joined by semicolons.
func withDenseDisk(t *testing.T) func(lines string) {
	qemu := withQemu(t)
	save(t, "raw", denseDisk())
	return func(lines string) {
		for line := range strings.SplitSeq(lines, ";") {
			qemu(line)
		}
	}
}

// convertTop returns the disk in the file "top", and the warnings.
func convertTop(t *testing.T, f Format) (content []byte, warnings string, err error) {
	s, err := Open(t.Context(), "top", nil)
	if err != nil {
		return nil, "", err
	}
	defer s.Close()
	c, err := prepare(t, s, f, true)
	if err != nil {
		return nil, "", err
	}
	disk := memoryDisk{content: make([]byte, c.Size())}
	return disk.content, strings.Join(c.Warnings(), "\n"), c.Copy(t.Context(), disk)
}

func topHolds(t *testing.T, f Format, want []byte, warning string) {
	t.Helper()
	got, warnings, err := convertTop(t, f)
	if err != nil || !bytes.Equal(got, want) || !strings.Contains(warnings, warning) || warning == "" && warnings != "" {
		t.Errorf("got %d of %d bytes (equal: %t), warnings %q, error %v", len(got), len(want), bytes.Equal(got, want), warnings, err)
	}
}

func topIsRefused(t *testing.T, f Format, code fault.Code, text string) {
	t.Helper()
	_, _, err := convertTop(t, f)
	refused(t, err, code, text)
}

func describeTop(t *testing.T, kind, extents string) {
	save(t, "top", fmt.Appendf(nil, "version=1\nCID=1\nparentCID=ffffffff\ncreateType=%q\n%s\n", kind, extents))
}

// qemu-img cannot make the files of the following functions.

func makeVMFSSparse(t *testing.T) {
	file := make([]byte, 37*sectorBytes)
	copy(file, "COWD")
	for at, value := range map[int]uint32{4: 1, 12: 2048, 16: 8, 20: 4, 24: 1, 4 * sectorBytes: 5} {
		binary.LittleEndian.PutUint32(file[at:], value)
	}
	for i := range uint32(256) {
		binary.LittleEndian.PutUint32(file[5*sectorBytes+4*i:], 37+8*i)
	}
	save(t, "part", append(file, denseDisk()...))
	describeTop(t, "vmfsSparse", `RW 2048 VMFSSPARSE "part"`)
}

func makeSESparse(t *testing.T) {
	file := make([]byte, 67*sectorBytes)
	for at, value := range map[int]uint64{
		0: 0xcafebabe, 8: 2<<32 | 1, 16: 2048, 24: 8, 32: 64, 80: 1, 128: 2, 136: 1, 144: 3, 192: 67, sectorBytes: 0xcafecafe, 2 * sectorBytes: 1 << 60,
	} {
		binary.LittleEndian.PutUint64(file[at:], value)
	}
	for i := range uint64(256) {
		binary.LittleEndian.PutUint64(file[3*sectorBytes+8*i:], 3<<60|i<<48)
	}
	save(t, "part", append(file, denseDisk()...))
	describeTop(t, "seSparse", `RW 2048 SESPARSE "part"`)
}

func makeBochs(t *testing.T) {
	file := make([]byte, sectorBytes)
	for at, text := range map[int]string{0: "Bochs Virtual HD Image", 32: "Redolog", 48: "Growing"} {
		copy(file[at:], text)
	}
	for at, value := range map[int]uint32{64: 2 << 16, 68: sectorBytes, 72: 256, 76: 1, 80: 4096, 88: 1 << 20} {
		binary.LittleEndian.PutUint32(file[at:], value)
	}
	for i := range uint32(256) {
		file = binary.LittleEndian.AppendUint32(file, i)
	}
	for extent := range slices.Chunk(denseDisk(), 4096) {
		file = append(append(file, "\xff"+zeroes(sectorBytes-1)...), extent...)
	}
	save(t, "top", file)
}

func deflatedDisk(t *testing.T) []byte {
	var deflated bytes.Buffer
	w := zlib.NewWriter(&deflated)
	_, err := w.Write(denseDisk())
	check(t, errors.Join(err, w.Close()))
	return deflated.Bytes()
}

func makeCloop(t *testing.T) {
	file, block := make([]byte, 152), deflatedDisk(t)
	copy(file, "#!/bin/sh\n#V2.0 Format\n")
	for at, value := range map[int]int{128: 1 << 20, 132: 1, 140: len(file), 148: len(file) + len(block)} {
		binary.BigEndian.PutUint32(file[at:], uint32(value))
	}
	save(t, "top", append(file, block...))
}

func makeDMG(t *testing.T) {
	block, table, trailer := deflatedDisk(t), make([]byte, 244), make([]byte, sectorBytes)
	copy(table, "mish")
	for at, value := range map[int]uint32{204: 0x80000005, 224: 2048, 240: uint32(len(block))} {
		binary.BigEndian.PutUint32(table[at:], value)
	}
	list := []byte("<data>" + base64.StdEncoding.EncodeToString(table) + "</data>")
	copy(trailer, "koly\x00\x00\x00\x04\x00\x00\x02\x00")
	for at, value := range map[int]int{0xd8: len(block), 0xe0: len(list), 0x1ec: 2048} {
		binary.BigEndian.PutUint64(trailer[at:], uint64(value))
	}
	save(t, "top", slices.Concat(block, list, trailer))
}

func makeOldParallels(t *testing.T) {
	file := header(load(t, "top"))
	copy(file, "WithoutFreeSpace")
	binary.LittleEndian.PutUint32(file[64:], uint32(file.le32(64)*file.le32(28))) // in sectors, not in clusters
	save(t, "top", file)
}

func makeFlatWithOffset(t *testing.T) {
	save(t, "part", denseDisk())
	describeTop(t, "monolithicFlat", "RW 1024 VMFS \"raw\"\r\nRW 1024 FLAT \"part\" 1024\r")
}

func moveHeaderToFooter(t *testing.T) {
	file, end := load(t, "top"), make([]byte, 3*sectorBytes)
	end[12] = 3
	copy(end[sectorBytes:], file[:sectorBytes])
	copy(file[56:], bytes.Repeat([]byte{0xff}, 8))
	save(t, "top", append(file, end...))
}

// cutFiles cuts a file of each kind to several lengths, in descending order. Each must give the disk, or be refused by name.
func cutFiles(t *testing.T, lengths func(file []byte) []int) {
	const vmdk, overlay = "convert raw top -O vmdk -o subformat=", ";create -f qcow2 top -b base -F "
	for _, c := range []struct {
		name   string
		format Format
		cut    string
		qemu   string
		then   func(*testing.T)
	}{
		{"qcow2", QCOW2, "top", "convert raw top -O qcow2", nil},
		{"small clusters", QCOW2, "top", "convert raw top -O qcow2 -o compat=0.10,cluster_size=512", nil},
		{"subclusters", QCOW2, "top", "convert raw top -O qcow2 -o extended_l2=on,cluster_size=2M", nil},
		{"deflate", QCOW2, "top", "convert raw top -O qcow2 -c", nil},
		{"zstd", QCOW2, "top", "convert raw top -O qcow2 -c -o compression_type=zstd", nil},
		{"data file", QCOW2, "part", "convert raw top -O qcow2 -o data_file=part", nil},
		{"tables of a data file", QCOW2, "top", "convert raw top -O qcow2 -o data_file=part", nil},
		{"chain", QCOW2, "part", "convert raw part -O qcow2;create -f qcow2 base -b part -F qcow2" + overlay + "qcow2", nil},
		{"vdi backing", QCOW2, "base", "convert raw base -O vdi" + overlay + "vdi", nil},
		{"vpc backing", QCOW2, "base", "convert raw base -O vpc -o force_size=on,subformat=fixed" + overlay + "vpc", nil},
		{"qed", QED, "top", "convert raw top -O qed", nil},
		{"probed backing", QED, "base", "convert raw base -O qcow2;create -f qed top -b base -F qcow2", nil},
		{"vdi", VDI, "top", "convert raw top -O vdi", nil},
		{"static vdi", VDI, "top", "convert raw top -O vdi -o static=on", nil},
		{"vhdx", VHDX, "top", "convert raw top -O vhdx -o block_size=1M", nil},
		{"fixed vhdx", VHDX, "top", "convert raw top -O vhdx -o subformat=fixed", nil},
		{"vpc", VPC, "top", "convert raw top -O vpc -o force_size=on", nil},
		{"fixed vpc", VPC, "top", "convert raw top -O vpc -o force_size=on,subformat=fixed", nil},
		{"sparse", VMDK, "top", vmdk + "monolithicSparse", nil},
		{"stream", VMDK, "top", vmdk + "streamOptimized", nil},
		{"stream with footer", VMDK, "top", vmdk + "streamOptimized", moveHeaderToFooter},
		{"flat", VMDK, "top-flat", vmdk + "monolithicFlat", nil},
		{"descriptor", VMDK, "top", vmdk + "monolithicFlat", nil},
		{"split flat", VMDK, "top-f001", vmdk + "twoGbMaxExtentFlat", nil},
		{"split sparse", VMDK, "top-s001", vmdk + "twoGbMaxExtentSparse", nil},
		{"parent", VMDK, "base-flat", "convert raw base -O vmdk -o subformat=monolithicFlat;create -f vmdk top -b base -F vmdk", nil},
		{"flat with offset", VMDK, "part", "", makeFlatWithOffset},
		{"vmfsSparse", VMDK, "part", "", makeVMFSSparse},
		{"seSparse", VMDK, "part", "", makeSESparse},
		{"parallels", Parallels, "top", "convert raw top -O parallels", nil},
		{"old parallels", Parallels, "top", "convert raw top -O parallels", makeOldParallels},
		{"qcow", QCOW, "top", "convert raw top -O qcow", nil},
		{"qcow backing", QCOW, "base", "convert raw base -O qcow;create -f qcow top -b base -F qcow", nil},
		{"bochs", Bochs, "top", "", makeBochs},
		{"cloop", Cloop, "top", "", makeCloop},
		{"dmg", DMG, "top", "", makeDMG},
	} {
		t.Run(c.name, func(t *testing.T) {
			if !slices.Contains([]string{"deflate", "data file", "chain", "qed", "vhdx", "flat", "split sparse", "parallels"}, c.name) {
				tier.Long(t)
			}
			qemu, want := withDenseDisk(t), denseDisk()
			if c.qemu != "" {
				qemu(c.qemu)
			}
			if c.then != nil {
				c.then(t)
			}
			topHolds(t, c.format, want, "")
			for _, length := range lengths(load(t, c.cut)) {
				check(t, os.Truncate(c.cut, int64(length)))
				switch got, _, err := convertTop(t, c.format); {
				case err == nil && !bytes.Equal(got, want):
					t.Errorf("cut to %d bytes, it gives another disk", length)
				case err != nil && (!strings.Contains(err.Error(), c.cut) || fault.CodeOf(err) == fault.Internal):
					t.Errorf("cut to %d bytes: %v", length, err)
				}
			}
		})
	}
}

func unpadded(file []byte) int { return len(bytes.TrimRight(file, "\x00")) }

func TestFilesThatLackTheirLastBytes(t *testing.T) {
	tier.Medium(t)
	cutFiles(t, func(file []byte) []int { return []int{unpadded(file) - 9} })
}

func TestFilesThatAreCutAnywhere(t *testing.T) {
	tier.Long(t)
	cutFiles(t, func(file []byte) (lengths []int) {
		for n := 1; n < unpadded(file); n *= 8 {
			lengths = append(lengths, n, len(file)-n, unpadded(file)-n)
		}
		for i := range 7 {
			lengths = append(lengths, len(file)*i/7, len(file)*i/7&^0xffff)
		}
		slices.Sort(lengths)
		slices.Reverse(lengths)
		return slices.Compact(lengths)
	})
}

func TestVHDHasTheSizeInItsFooter(t *testing.T) {
	qemu := withDenseDisk(t)
	for subformat, creator := range map[string]string{"fixed": "wa\x00\x00", "dynamic": "vbox"} {
		qemu("convert raw top -O vpc -o force_size=on,subformat=" + subformat)
		file := load(t, "top")
		footer, sum := slices.Clone(file[len(file)-sectorBytes:]), uint32(0)
		copy(footer[28:], creator)
		copy(footer[56:], []byte{0, 30, 4, 17}) // 2040 of 2048 sectors
		clear(footer[64:68])
		for _, b := range footer {
			sum += uint32(b)
		}
		binary.BigEndian.PutUint32(footer[64:], ^sum)
		file = bytes.ReplaceAll(file, file[len(file)-sectorBytes:], footer)
		save(t, "top", file)
		topHolds(t, VPC, denseDisk(), "")

		save(t, "base", file)
		qemu("create -f qcow2 -b base -F vpc middle 1M;create -f qcow2 -b middle -F qcow2 top")
		topHolds(t, QCOW2, denseDisk(), "")
		if subformat == "fixed" {
			save(t, "top", file[sectorBytes:])
			_, _, err := convertTop(t, VPC)
			refused(t, err, fault.Corrupt, "for its data and footer")
		}
	}
}

func TestOverlayThatIsLargerThanItsBackingFile(t *testing.T) {
	qemu, grown := withDenseDisk(t), append(denseDisk(), make([]byte, 1<<20)...)
	qemu("convert raw base -O qcow2;create -f qcow2 -b base -F qcow2 top 2M")
	topHolds(t, QCOW2, grown, "")
	qemu("create -f qcow2 -b raw -F raw top 2M")
	topHolds(t, QCOW2, grown, `"./raw" has 1048576 bytes of the disk's 2097152`)

	mbr, gpt := make([]byte, 4096), make([]byte, 4096)
	mbr[450], mbr[454], mbr[459], gpt[450], gpt[545] = 0x83, 1, 4, 0xee, 8
	copy(mbr[510:], "\x55\xaa")
	copy(gpt[510:], "\x55\xaaEFI PART")
	for want, content := range map[string][]byte{"is empty": nil, "within a sector": grown[:5000], "describes 524800": mbr, "describes 1049088": gpt} {
		save(t, "raw", content)
		topIsRefused(t, QCOW2, fault.Corrupt, want)
	}
}

func TestCompressedFileMayEndWithinASector(t *testing.T) {
	qemu := withDenseDisk(t)
	for _, compression := range []string{"zlib", "zstd"} {
		qemu("convert raw top -O qcow2 -c -o compression_type=" + compression)
		check(t, os.Truncate("top", int64(unpadded(load(t, "top"))+1)))
		topHolds(t, QCOW2, denseDisk(), "")
	}
}

func TestDescriptorsThatQemuMisreads(t *testing.T) {
	withDenseDisk(t)("convert raw part -O vmdk")
	const flat = "RW 2048 FLAT \"raw\" 0\n"
	for extents, want := range map[string]string{
		"RW 8 ZERO\n" + flat: "leave out", flat + `RDONLY 8 FLAT "raw" 0`: "leave out", flat + "RW 20": "leave out",
	} {
		describeTop(t, "monolithicFlat", extents)
		topIsRefused(t, VMDK, fault.Usage, want)
	}
	describeTop(t, "monolithicFlat", "\n"+flat)
	if got, _, err := convertTop(t, VMDK); err == nil && !bytes.Equal(got, denseDisk()) {
		t.Errorf("after an empty line, the extent gives %d bytes", len(got))
	}
	describeTop(t, "twoGbMaxExtentSparse", `RW 4096 SPARSE "part"`)
	topIsRefused(t, VMDK, fault.Corrupt, "another disk")
	describeTop(t, "twoGbMaxExtentFlat", flat)
	topHolds(t, VMDK, denseDisk(), "no disk database")
}

func TestBackingFileThatChangesOrLoops(t *testing.T) {
	qemu := withDenseDisk(t)
	qemu("create -f qcow2 -b raw -F raw top")
	c, err := prepare(t, open(t, "top", nil), QCOW2, true)
	check(t, err)
	check(t, os.Chmod("raw", 0o640))
	check(t, c.Copy(t.Context(), memoryDisk{content: make([]byte, c.Size())}))
	check(t, os.Truncate("raw", 4096))
	refused(t, c.Copy(t.Context(), memoryDisk{content: make([]byte, c.Size())}), fault.Busy, `"./raw" has changed`)
	qemu("create -f qcow2 -u -b ./top -F qcow2 top 1M")
	topIsRefused(t, QCOW2, fault.Usage, "loop")
}

// A disk of this size needs several tables in each format, and a vhdx table has entries for bitmaps.
func TestEndOfALargeDiskIsChecked(t *testing.T) {
	tier.Long(t)
	qemu := withDenseDisk(t)
	qemu("create -f raw hole 8191M")
	for _, f := range []Format{QCOW2, QED, VMDK, VHDX, VDI, VPC} {
		qemu("convert hole raw top -O " + string(f) + map[Format]string{VHDX: " -o block_size=1M,block_state_zero=off"}[f])
		s := open(t, "top", nil)
		_, err := prepare(t, s, f, false)
		check(t, err)
		check(t, os.Truncate("top", int64(s.Size()-600)))
		if _, err := prepare(t, open(t, "top", nil), f, false); err == nil || !strings.Contains(err.Error(), "incomplete") {
			t.Errorf("%s: got %v", f, err)
		}
	}
}

func TestVMDKWhoseParentHasChanged(t *testing.T) {
	qemu := withDenseDisk(t)
	qemu("convert raw base -O vmdk;create -f vmdk top -b base -F vmdk")
	topHolds(t, VMDK, denseDisk(), "")
	qemu("convert raw base -O vmdk")
	topIsRefused(t, VMDK, fault.Internal, `"./base" was changed or replaced`)
}

// The check would read the one table again for each entry that points to it, which takes hours in a larger file.
func TestTablesThatOverlapAreRefused(t *testing.T) {
	const clusterBits, tableBits, tables, l1Offset, l2Offset = 9, 9, 64, 512, 1024
	file := make([]byte, l2Offset+8<<tableBits)
	binary.BigEndian.PutUint64(file[24:], tables<<tableBits<<clusterBits)
	file[32], file[33] = clusterBits, tableBits
	binary.BigEndian.PutUint64(file[40:], l1Offset)
	for i := range tables {
		binary.BigEndian.PutUint64(file[l1Offset+8*i:], l2Offset)
	}
	l := newLengthCheck(t.Context(), open(t, fileWith(t, file), nil))
	l.qcow()
	refused(t, l.err, fault.Corrupt, "tables overlap")
}
