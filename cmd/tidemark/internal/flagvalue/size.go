package flagvalue

import (
	"tidemark/internal/base/quantity"
)

// Size is a flag for a number of bytes in the forms that users type: 512, 64KiB, 1.5 GiB, 10G. All units are powers of
// 1024, as in rbd and qemu-img.
type Size uint64

// Set implements pflag.Value.
func (s *Size) Set(text string) error {
	v, err := quantity.ParseSize(text)
	if err == nil {
		*s = Size(v)
	}
	return err
}

// String implements pflag.Value.
func (s *Size) String() string {
	if *s == 0 {
		return ""
	}
	return quantity.Size(uint64(*s))
}

// Type implements pflag.Value.
func (s *Size) Type() string { return "size" }

// Offset is a [Size] that may be zero.
type Offset uint64

// Set implements pflag.Value.
func (o *Offset) Set(text string) error {
	if text == "0" {
		*o = 0
		return nil
	}
	return (*Size)(o).Set(text)
}

// String implements pflag.Value.
func (o *Offset) String() string { return (*Size)(o).String() }

// Type implements pflag.Value.
func (o *Offset) Type() string { return "size" }

// Unlimited is the word for a rate of 0.
const Unlimited = "unlimited"

// Rate is a flag for bytes per second: a size, with or without /s. 0 means unlimited.
type Rate uint64

// Set implements pflag.Value.
func (r *Rate) Set(text string) error {
	if text == "0" || text == Unlimited {
		*r = 0
		return nil
	}
	v, err := quantity.ParseRate(text)
	if err == nil {
		*r = Rate(v)
	}
	return err
}

// String implements pflag.Value.
func (r *Rate) String() string { return (*Offset)(r).String() }

// Type implements pflag.Value.
func (r *Rate) Type() string { return "rate" }
