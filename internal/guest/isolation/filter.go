package isolation

import (
	"encoding/binary"
	"errors"
	"math"
	"net"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Results: TC_ACT_OK and TC_ACT_SHOT of linux/pkt_cls.h.
const (
	pass = 0
	drop = 2
)

// filter gives a frame one result if it matches any of the patterns, and otherwise another.
type filter struct {
	patterns         []pattern
	ifAny, otherwise uint32
}

// pattern matches a frame that has all its fields.
type pattern []field

// field is a number of size bytes at an offset in a frame, of which the bits in mask must equal want.
type field struct{ at, size, mask, want uint32 }

func equals(at, size, want uint32) field {
	return field{at: at, size: size, mask: math.MaxUint32, want: want}
}

// program returns the filter in classic BPF, which needs no compiler and no further module for its results.
func (f filter) program() (program []bpf.Instruction) {
	const perField = 5 // instructions
	for _, p := range f.patterns {
		for i, field := range p {
			toNextPattern := uint8((len(p)-i-1)*perField + 1)
			program = append(program,
				// A load beyond the frame's end would end the program with 0, which passes the frame.
				bpf.LoadExtension{Num: bpf.ExtLen},
				bpf.JumpIf{Cond: bpf.JumpLessThan, Val: field.at + field.size, SkipTrue: toNextPattern + 3},
				bpf.LoadAbsolute{Off: field.at, Size: int(field.size)},
				bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: field.mask},
				bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: field.want, SkipTrue: toNextPattern},
			)
		}
		program = append(program, bpf.RetConstant{Val: f.ifAny})
	}
	return append(program, bpf.RetConstant{Val: f.otherwise})
}

// Constants of linux/rtnetlink.h, linux/pkt_sched.h and linux/pkt_cls.h.
const (
	tcaKind    = 1
	tcaOptions = 2

	ingressHandle = 0xffff0000
	ingressParent = 0xfffffff1 // of the qdisc
	ingressHook   = 0xfffffff2 // the parent of its filters

	tcaBPFOpsLen    = 4
	tcaBPFOps       = 5
	tcaBPFFlags     = 8
	bpfDirectAction = 1 // the program's result is the result
)

// tcMessage is struct tcmsg.
type tcMessage struct {
	_                    uint32 // the family, and padding
	device               int32
	handle, parent, info uint32
}

// attach makes f the first filter of the frames that a device receives. It replaces an earlier one without a gap.
func attach(name string, f filter) error {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return err
	}
	program, err := bpf.Assemble(f.program())
	if err != nil {
		return err
	}
	code, err := binary.Append(nil, binary.NativeEndian, program)
	if err != nil {
		return err
	}
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return err
	}
	defer conn.Close()

	qdisc := netlink.NewAttributeEncoder()
	qdisc.String(tcaKind, "ingress")
	err = create(conn, unix.RTM_NEWQDISC, netlink.Excl, tcMessage{device: int32(device.Index), handle: ingressHandle, parent: ingressParent}, qdisc)
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return err
	}

	classifier := netlink.NewAttributeEncoder()
	classifier.String(tcaKind, "bpf")
	classifier.Nested(tcaOptions, func(options *netlink.AttributeEncoder) error {
		options.Uint16(tcaBPFOpsLen, uint16(len(program)))
		options.Bytes(tcaBPFOps, code)
		options.Uint32(tcaBPFFlags, bpfDirectAction)
		return nil
	})
	const firstPriority = 1 << 16
	allProtocols := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}) // in the network's byte order
	message := tcMessage{device: int32(device.Index), handle: 1, parent: ingressHook, info: firstPriority | uint32(allProtocols)}
	return create(conn, unix.RTM_NEWTFILTER, netlink.Replace, message, classifier)
}

func create(conn *netlink.Conn, kind netlink.HeaderType, flags netlink.HeaderFlags, m tcMessage, attributes *netlink.AttributeEncoder) error {
	head, err := binary.Append(nil, binary.NativeEndian, m)
	if err != nil {
		return err
	}
	tail, err := attributes.Encode()
	if err != nil {
		return err
	}
	header := netlink.Header{Type: kind, Flags: netlink.Request | netlink.Acknowledge | netlink.Create | flags}
	_, err = conn.Execute(netlink.Message{Header: header, Data: append(head, tail...)})
	return err
}
