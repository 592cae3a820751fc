variables {
  values = { name = "shop" }
}

run "one" {
  command = apply

  variables {
    masters = 1
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "raised_to_three" {
  command = apply

  variables {
    masters = 3
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "lowered_to_the_first_number" {
  command = plan

  variables {
    masters = 1
  }

  assert {
    condition     = !output.keeps_quorum
    error_message = "The quorum would be lost."
  }
}

run "raised_to_five" {
  command = apply

  variables {
    masters = 5
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "one_of_five" {
  command = plan

  variables {
    masters = 1
  }

  assert {
    condition     = !output.keeps_quorum
    error_message = "The quorum would be lost."
  }
}

run "three_of_five" {
  command = apply

  variables {
    masters = 3
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "one_of_three" {
  command = plan

  variables {
    masters = 1
  }

  assert {
    condition     = !output.keeps_quorum
    error_message = "The quorum would be lost."
  }
}

run "confirmed" {
  command = apply

  variables {
    masters = 1
  }

  plan_options {
    replace = [terraform_data.masters]
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "stays_at_one" {
  command = plan

  variables {
    masters = 1
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "raised_again" {
  command = apply

  variables {
    masters = 3
  }

  assert {
    condition     = output.keeps_quorum
    error_message = "It is refused."
  }
}

run "the_confirmation_counted_once" {
  command = plan

  variables {
    masters = 1
  }

  assert {
    condition     = !output.keeps_quorum
    error_message = "The quorum would be lost."
  }
}
