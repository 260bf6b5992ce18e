// In a block with prompts, the copy button copies only the commands. The theme copies the attribute data-copy if a block has it.
const PROMPT = /^(?:\$|[\w.:-]+>) /;

function commandsOf(text) {
  const commands = [];
  let isContinued = false;
  for (const line of text.split("\n")) {
    if (isContinued || PROMPT.test(line)) {
      commands.push(isContinued ? line : line.replace(PROMPT, ""));
      isContinued = line.endsWith("\\");
    }
  }
  return commands.join("\n");
}

for (const block of document.querySelectorAll(".highlight code")) {
  if (PROMPT.test(block.textContent)) {
    block.dataset.copy = commandsOf(block.textContent);
  }
}
