package diskfile

import (
	"compress/flate"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// The offsets of fields in a qcow2 header.
const (
	qcow2Version      = 4
	qcow2ClusterBits  = 20
	qcow2DiskSize     = 24
	qcow2L1Offset     = 40
	qcow2Incompatible = 72
)

// The incompatible features of qcow2.
const (
	qcow2DataFile    = 1 << 2
	qcow2Zstd        = 1 << 3 // a compression other than deflate, of which there is one
	qcow2Subclusters = 1 << 4
)

// zstdWindowMax bounds the memory for decompressing a cluster, which has at most 2 MiB.
const zstdWindowMax = 8 << 20

func (h header) hasQCOW2Feature(feature uint64) bool {
	return h.be32(qcow2Version) >= 3 && h.be64(qcow2Incompatible)&feature != 0
}

// qcow2 walks the tables of a qcow2 file, and records an error in l.err if the file ends within a table or a compressed
// cluster. It returns the offset at which the last uncompressed cluster ends. The caller must compare that offset with
// the length of the file that holds those clusters, which is either the qcow2 file or its external data file.
func (l *lengthCheck) qcow2() (dataEnd uint64) {
	const (
		clusterBitsMin, clusterBitsMax = 9, 21
		offsetMask                     = 1<<56 - sectorBytes
		zeroes, compressed, copied     = 1 << 0, 1 << 62, 1 << 63
		subclusters                    = 32
	)
	h := l.read("header", 0, sectorBytes)
	clusterBits := h.be32(qcow2ClusterBits)
	if clusterBits < clusterBitsMin || clusterBits > clusterBitsMax {
		return 0
	}
	disk := division{size: h.be64(qcow2DiskSize), unit: 1 << clusterBits}
	width := uint64(8) // of an entry in an L2 table
	if h.hasQCOW2Feature(qcow2Subclusters) {
		width = 16
	}
	entries := disk.unit / width // of an L2 table, which fills a cluster
	external := h.hasQCOW2Feature(qcow2DataFile)

	for i, l1 := range l.table(h.be64(qcow2L1Offset), disk.tables(entries), 8) {
		l2Offset := l1.be64(0) & offsetMask
		if l2Offset == 0 {
			continue
		}
		for j, l2 := range l.table(l2Offset, min(entries, disk.pieces()-i*entries), width) {
			entry := l2.be64(0)
			offset := entry & offsetMask
			length := disk.bytesOf(i*entries + j)
			if width > 8 { // a bitmap says which subclusters are stored
				upToLastStored := uint64(bits.Len64(l2.be32(12)))
				length = min(length, upToLastStored*disk.unit/subclusters)
			}
			switch {
			case entry&compressed != 0:
				l.compressedCluster(entry&(compressed-1), clusterBits)
			case entry&zeroes != 0, length == 0:
			case offset != 0, external && entry&copied != 0: // in an external data file, offset 0 is valid if copied is set
				dataEnd = max(dataEnd, offset+length)
			}
		}
	}
	return dataEnd
}

// compressedCluster records an error in l.err if a qcow2 file ends before the data of a compressed cluster do. entry is
// the cluster's entry in its L2 table, without the flags.
//
// The entry gives the compressed length only in whole sectors, so an intact file may end within the last of those
// sectors. The cluster has no checksum either. So if the file ends early, the cluster is decompressed to see whether it
// is complete.
func (l *lengthCheck) compressedCluster(entry, clusterBits uint64) {
	// The entry's low bits are the offset, and the others count the sectors after the first.
	offsetBits := 62 - (clusterBits - 8)
	at := entry & (1<<offsetBits - 1)
	sectors := entry>>offsetBits + 1
	n := sectors*sectorBytes - at%sectorBytes
	if at+n <= l.source.size {
		return
	}

	stored := io.NewSectionReader(l.source.file, int64(at), int64(n))
	cluster := flate.NewReader(stored)
	if l.source.head.hasQCOW2Feature(qcow2Zstd) {
		decoder, err := zstd.NewReader(stored, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(zstdWindowMax))
		if err != nil {
			l.err = err
			return
		}
		cluster = decoder.IOReadCloser()
	}
	defer cluster.Close()
	if _, err := io.CopyN(io.Discard, cluster, 1<<clusterBits); err != nil {
		l.need("compressed data", at, n)
	}
}
