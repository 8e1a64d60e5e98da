package main

import (
	"fmt"

	"github.com/zeebo/xxh3"
)

const slotCount = 16_384

// A slotRange is the hash slots from From up to, but not including, To. Workflows get it as an argument.
type slotRange struct {
	From uint32 `json:"from"`
	To   uint32 `json:"to"`
}

var allSlots = slotRange{From: 0, To: slotCount}

func (r slotRange) width() uint32 {
	return r.To - r.From
}

// lowerHalf stays with a shard that is split.
func (r slotRange) lowerHalf() slotRange {
	return slotRange{From: r.From, To: r.From + r.width()/2}
}

// upperHalf goes to the new shard.
func (r slotRange) upperHalf() slotRange {
	return slotRange{From: r.From + r.width()/2, To: r.To}
}

// workflowID returns the first id with this prefix whose slot is in the range. It computes what `base::Slot::of` does.
func (r slotRange) workflowID(namespaceID, prefix string) string {
	for attempt := 0; ; attempt++ {
		id := fmt.Sprint(prefix, "-", attempt)
		slot := uint32(xxh3.HashString(namespaceID+"\x00"+id) % slotCount)
		if r.From <= slot && slot < r.To {
			return id
		}
	}
}
