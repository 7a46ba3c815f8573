# A bare-metal guest. It reads sectors, compares them with what it wrote earlier, and rewrites
# each with the next sequence number. On the serial line it prints a dot to show progress, and
# an X if a sector does not match.
	.code16
	.globl _start
_start:
	xorw %ax, %ax
	movw %ax, %ds
	movw %ax, %es
	movw %ax, %ss
	movw $0x7000, %sp
	movb %dl, drive
	movw $0x9000, %di	# what was written to each of 64 sectors
	movw $128, %cx
	rep stosw
again:
	incl count
	movl count, %eax
	andl $63, %eax
	movw %ax, %bx
	shlw $2, %bx		# its place among them
	addl $64, %eax
	movl %eax, sector
	movb $0x42, %ah		# read
	call disk
	movl 0x8000, %eax
	cmpl 0x9000(%bx), %eax
	jne wrong
	movl count, %eax
	movl %eax, 0x8000
	movl %eax, 0x9000(%bx)
	movb $0x43, %ah		# write
	call disk
	testb $15, count
	jnz again
	movb $'.', %al
	call say
	jmp again
wrong:
	movb $'X', %al
	call say
	jmp .
disk:
	movb drive, %dl
	movw $packet, %si
	movb $0, %al
	pushw %bx
	int $0x13
	popw %bx
	jc failed
	ret
failed:
	movb $'E', %al
	call say
	jmp .
say:
	movw $0x3f8, %dx
	outb %al, %dx
	ret
drive:	.byte 0
count:	.long 0
packet:	.byte 16, 0
	.word 1			# sectors
	.word 0x8000, 0		# where to
sector:	.long 0, 0
	.org 510
	.word 0xaa55
