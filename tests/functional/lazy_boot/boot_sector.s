# SPDX-License-Identifier: Apache-2.0
# The smallest guest: a boot sector that uses only the BIOS. It first copies
# itself to sector 1, so that its overlay is not empty. Then it prints the start
# of sector FIRST on the serial port, and at each key the sector STEP lower.
        .code16
        mov     $0x7c0, %ax
        mov     %ax, %ds
        mov     $0x4300, %ax            # Extended write
        mov     $write, %si
        mov     $0x80, %dl
        int     $0x13
next:   movw    $1, read + 2            # A failed read has reset the count.
        mov     $0x42, %ah              # Extended read
        mov     $read, %si
        mov     $0x80, %dl
        int     $0x13
        mov     $512, %si
        jnc     print
        mov     $error, %si
print:  lodsb
        push    %ax
        mov     $1, %ah                 # Send a character
        xor     %dx, %dx
        int     $0x14
        pop     %ax
        cmp     $'>', %al
        jne     print
        xor     %ah, %ah                # Wait for a key
        int     $0x16
        subl    $STEP, read + 8
        jmp     next

error:  .ascii  "<error>"
# Disk address packets: size, sector count, buffer offset and segment, sector
write:  .word   16, 1, 0, 0x7c0
        .quad   1
read:   .word   16, 1, 512, 0x7c0
        .quad   FIRST

        .org    446                     # The safety check requires a partition.
        .long   0x80, 0x83, 2, FIRST
        .org    510
        .word   0xaa55
