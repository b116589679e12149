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

// qcow2 returns the least length of the file that holds the uncompressed clusters, which may be a data file.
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
	disk := division{h.be64(qcow2DiskSize), 1 << clusterBits}
	width := uint64(8)
	if h.hasQCOW2Feature(qcow2Subclusters) {
		width = 16
	}
	entries, external := disk.unit/width, h.hasQCOW2Feature(qcow2DataFile)
	for i, l1 := range l.table(h.be64(qcow2L1Offset), disk.tables(entries), 8) {
		if l1.be64(0)&offsetMask == 0 {
			continue
		}
		for j, l2 := range l.table(l1.be64(0)&offsetMask, min(entries, disk.pieces()-i*entries), width) {
			e := l2.be64(0)
			n := disk.bytesOf(i*entries + j)
			if width > 8 { // a bitmap says which subclusters are stored
				n = min(n, uint64(bits.Len64(l2.be32(12)))*disk.unit/subclusters)
			}
			switch {
			case e&compressed != 0:
				l.compressedCluster(e&(compressed-1), clusterBits)
			case e&zeroes != 0, n == 0:
			case e&offsetMask != 0, external && e&copied != 0: // a data file has a cluster at offset 0
				dataEnd = max(dataEnd, e&offsetMask+n)
			}
		}
	}
	return dataEnd
}

// compressedCluster checks a cluster whose entry gives its length only in sectors. A whole file may end within them, and
// the cluster has no checksum, so only decompressing what is there shows whether that is enough.
func (l *lengthCheck) compressedCluster(entry, clusterBits uint64) {
	offsetBits := 62 - (clusterBits - 8)
	at := entry & (1<<offsetBits - 1)
	n := (entry>>offsetBits+1)*sectorBytes - at%sectorBytes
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
