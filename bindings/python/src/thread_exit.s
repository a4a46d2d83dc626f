/* Points every Rust frame of the extension to the personality routine in thread_exit.rs.

   The compiler defines this pointer weakly in each object, so an ordinary definition wins with any
   linker. It needs an object of its own, because in `global_asm!` it would collide with the
   compiler's. `--defsym` is no alternative: mold 1.10 silently leaves the pointer undefined. */

        .section .data.rel.ro.tenure_personality, "aw"
        .globl DW.ref.rust_eh_personality
        .hidden DW.ref.rust_eh_personality
        .hidden tenure_personality
        .balign 8
DW.ref.rust_eh_personality:
        .quad tenure_personality

/* Without this section, the extension would ask for an executable stack. */
        .section .note.GNU-stack, "", %progbits
